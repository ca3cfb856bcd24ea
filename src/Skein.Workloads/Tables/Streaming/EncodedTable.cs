using Skein.Core.Units;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.Tables;

/// <summary>
/// A table as a workload needs it: its preprocessing, and the source of its encoded rows. Of the processes that share a cache, the first
/// reads the table and writes a <see cref="RowFile"/>; the others, and later runs, read only that. The processes of a
/// <see cref="ReadingGroup"/> first fit the preprocessing together.
/// </summary>
internal sealed class EncodedTable
{
    private static readonly string Build = string.Join(
        ' ', new[] { typeof(EncodedTable), typeof(Table), typeof(Quantity) }.Select(static type => type.Module.ModuleVersionId));

    private readonly int[] counts;
    private readonly Func<RowSink[], CancellationToken, uint> copy;
    private readonly RowFile? streamed;
    private readonly SplitKeys keys;

    private EncodedTable(PreparedTable table, Action verify)
    {
        (Preprocessor, counts, Report, keys) = (table.Preprocessor, TableDatasets.CountsOf(table), DataReport.Of(table), table.Keys);
        copy = (sinks, cancellationToken) =>
        {
            uint checksum = TableDatasets.Encode(table, sinks, cancellationToken);
            verify();
            return checksum;
        };
    }

    private EncodedTable(RowFile file, long budget, DataCache cache)
    {
        (Preprocessor, counts, Report, copy, keys) = (file.Preprocessor, file.Counts, file.Report, file.CopyTo, new(file.ReadKeys));
        if (Bytes <= budget) return;
        streamed = file;
        Report = Report.With([new(NoticeCode.Streaming, $"streaming {Quantity.FormatBytes(Bytes)} of encoded rows from {cache.Folder}")]);
    }

    public TablePreprocessor Preprocessor { get; }

    public int TrainingRows => counts[0];

    public DataReport Report { get; }

    private long Bytes => counts.Sum(static rows => (long)rows) * RowFile.RowBytes(Preprocessor.Width);

    /// <summary>Opens the cached rows, or else prepares the table and caches them if they are large or shared.</summary>
    /// <exception cref="InvalidDataException">The data is bad, or changed while it was being read.</exception>
    /// <exception cref="IOException">The table fits neither into memory nor into the cache.</exception>
    public static EncodedTable Open(Func<PreparedTable> prepare, TableStreaming streaming)
    {
        long budget = streaming.Budget();
        string? identity = streaming.Identify?.Invoke();
        // Preprocessing that was fitted together depends on every host's copy of the data.
        string[] copies = [.. streaming.Group.AllGather(identity ?? Guid.NewGuid().ToString()).Distinct().Order(StringComparer.Ordinal)];
        string key = $"{Build}\n{string.Join('\n', copies)}";
        bool isShared = identity is not null && streaming.IsShared;
        DataCache cache = streaming.Cache ?? DataCache.Default;
        RowFile? known = RowFile.Find(cache, key);
        // Before the reservation, and even with the rows in the cache, because the others wait for this process's share.
        PreparedTable? together = streaming.Group.Size > 1 && streaming.Group.AllGather(known is null).Contains(true) ? prepare() : null;
        if (known is not null) return new(known, streaming.BudgetForCached(budget), cache);
        using IDisposable? reservation = isShared ? cache.Reserve(key) : null;
        if (RowFile.Find(cache, key) is { } added) return new(added, streaming.BudgetForCached(budget), cache);

        PreparedTable table = together ?? prepare();
        var direct = new EncodedTable(table, Verify);
        if (direct.Bytes <= budget && !isShared) return direct;
        try
        {
            using IDisposable? late = isShared ? null : cache.Reserve(key);
            RowFile file = RowFile.Write(cache, key, table, Verify);
            if (identity is null) file.Unlink();

            // Returns the readers' buffers to the system; a launcher would otherwise hold them for the whole job.
            if (direct.Bytes > budget) GC.Collect(GC.MaxGeneration, GCCollectionMode.Aggressive, blocking: true, compacting: true);
            return new(file, streaming.BudgetForCached(budget), cache);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return direct.Bytes <= budget
                ? direct
                : throw new IOException($"{table.Table.Name} is too large for memory, and cannot be cached: {error.Message}", error);
        }

        void Verify()
        {
            if (streaming.Identify?.Invoke() != identity) throw TableDatasets.Changed();
        }
    }

    /// <summary>Returns the splits. Without test data, the last split that has rows is the test split too.</summary>
    public TrainingData Load(CancellationToken cancellationToken)
    {
        Dataset<(Tensor Features, Tensor Labels)>?[] splits = streamed is null
            ? [.. TableDatasets.Load(Preprocessor, counts, sinks => copy(sinks, cancellationToken))]
            : [.. counts.Select((rows, split) => rows == 0 ? null : streamed.Split(split))];
        int patience = TableWorkload.Patience(TableWorkload.DefaultsFor(Preprocessor, TrainingRows));
        splits[0]!.PreprocessingDigest = TableModels.Describe(Preprocessor).DigestPreprocessing();
        return new TrainingData(splits[0]!, splits[^1] ?? splits[0]!)
        {
            Validation = splits[1] is { } heldOut ? new(heldOut) { Patience = patience, MinimumChange = 1e-4, KeepBest = true } : null,
            Split = keys,
            Target = Preprocessor.Target,
        };
    }
}
