using System.Runtime.InteropServices;
using System.Security.Cryptography;
using System.Text;
using Skein.Core.Memory;
using Skein.Core.Units;
using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Decisions;
using Skein.Data.Preprocessing.Plan;
using Skein.Workloads.Tables.Recovery;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>
/// A table as a workload needs it: its preprocessing, and the source of this rank's encoded rows. They are encoded straight into memory, or
/// else into a <see cref="RowFile"/>, which later runs with as many ranks find again.
/// </summary>
internal sealed class EncodedTable
{
    private static readonly string Build = string.Join(
        ' ', new[] { typeof(EncodedTable), typeof(Table), typeof(Quantity) }.Select(static type => type.Module.ModuleVersionId));

    private readonly RowFile? streamed;
    private readonly TableStreaming streaming;
    private readonly RowSource source;

    private EncodedTable(RowSource source, TableStreaming streaming)
    {
        this.source = source;
        this.streaming = streaming;
        Report = source.Report;
    }

    private EncodedTable(RowFile file, TableStreaming streaming, long budget, DataCache cache)
        : this(file.Source, streaming)
    {
        if (source.Bytes <= budget) return;
        streamed = file;
        string bytes = Quantity.FormatBytes(source.Splits.Sum(static rows => (long)rows.Count) * source.Format.Bytes);
        Report = Report.With([new(NoticeCode.StreamedRows, $"{bytes} of encoded rows from {cache.Folder}")]);
    }

    public TablePreprocessor Preprocessor => source.Preprocessor;

    /// <summary>The number of training rows on all ranks.</summary>
    public int TrainingRows => source.Splits[0].Count;

    /// <summary>The number of validation rows on all ranks; 0 if they are the test rows too.</summary>
    public int ValidationRowsBesideTest => source.Splits is [_, var validation, _] ? validation.Count : 0;

    public DataReport Report { get; }

    /// <inheritdoc cref="RowSource.Rules"/>
    public DataRuleSet Rules => source.Rules;

    /// <inheritdoc cref="RowSource.Decisions"/>
    public TableDecisions? Decisions => source.Decisions;

    /// <inheritdoc cref="RowSource.DistinctValues"/>
    public IReadOnlyDictionary<string, long> DistinctValues => source.DistinctValues;

    /// <summary>The defaults of a network for these rows.</summary>
    public Hyperparameters Defaults => TableWorkload.DefaultsFor(Preprocessor, TrainingRows, source.IsLarge);

    /// <summary>Opens the whole test data again, for its <see cref="UnknownTestRows"/>.</summary>
    public Func<Table>? OpenTest { get; set; }

    private RowFootprint Footprint => new(source, isStreamed: streamed is not null);

    /// <summary>Opens the cached rows, or else prepares the table and caches them if they are large or shared. Collective.</summary>
    /// <param name="prepare">Splits the table, and fits its preprocessing.</param>
    /// <param name="streaming">Has the ranks and the cache.</param>
    /// <param name="open">Opens the job's files to complete earlier work; null prepares the table if any rank lacks its rows.</param>
    /// <exception cref="InvalidDataException">The data is bad, or changed while it was being read.</exception>
    /// <exception cref="IOException">The table fits neither into memory nor into the cache.</exception>
    public static EncodedTable Open(Func<PreparedTable> prepare, TableStreaming streaming, Func<OpenedTables>? open = null)
    {
        ReadingGroup group = streaming.Group;
        DataCache cache = streaming.Cache ?? DataCache.Default;
        long budget = streaming.Budget();
        string? identity = group.Together(Identify);
        // The rows depend on every host's data.
        string tableKey = string.Join('\n', [Build, .. group.AllGather(identity ?? Guid.NewGuid().ToString()).Distinct()]);
        string key = KeyOf(group.Rank);
        bool isShared = identity is not null && streaming.IsShared;
        using IDisposable? early = isShared && group.Size == 1 ? cache.Reserve(key) : null;
        RowFile? known = RowFile.Find(cache, key);
        bool[] lacksPart = group.Concat(known is null);
        if (!lacksPart.Contains(true)) return new(known!, streaming, budget, cache);
        known?.Close();

        var fit = new CachedFit(cache, key, group);
        // Under --local-data, a rank cannot read another host's files.
        bool isRepairable = open is not null && group is { Size: > 1, HasLocalData: false };
        RowFile? repaired = isRepairable ? new RowRepair(cache, KeyOf, fit, streaming).Run(lacksPart, open!, Fits) : null;
        if (repaired is not null) return new(repaired, streaming, budget, cache);

        bool isResumable = open is not null && identity is not null;
        (FittedTable, RowSource)? resumed = isResumable ? fit.Resume(open!, IsUnchanged) : null;
        (FittedTable table, RowSource source) = resumed ?? Prepare();
        bool fits = Fits(source.Bytes);
        if (fits && resumed is not null) fit.Delete();
        if (fits && !isShared) return new(source, streaming);
        try
        {
            RowFile file = RowFile.Write(cache, key, source, streaming, isReserved: early is not null, isKept: identity is not null);
            fit.Delete();
            // Returns the readers' buffers to the system, whose page cache serves the rows from now on.
            if (!fits) HostMemory.ReturnGarbage();
            return new(file, streaming, budget, cache);
        }
        catch (InvalidDataException)
        {
            // The split may not be that of these rows.
            fit.Delete();
            throw;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return fits && group.Size == 1
                ? new(source, streaming)
                : throw new IOException($"{table.Table.Name} is too large for memory, and cannot be cached: {error.Message}", error);
        }

        (FittedTable, RowSource) Prepare()
        {
            PreparedTable prepared = prepare();
            RowPlacement[] splits = RowPlacement.Of(prepared, streaming.MayDivide ? prepared.Table.Group : ReadingGroup.Alone);
            bool isStreamed = !Fits(splits.Sum(static split => (long)split.Held) * new RowFormat(prepared.Preprocessor).Bytes);
            bool mayLoseRows = streaming.Kept is not null || (isRepairable && streaming.MayDivide && isStreamed);
            var rows = RowSource.Of(prepared, splits, mayLoseRows ? RowIndex.For(prepared) : null, IsUnchanged);
            if (isResumable && isStreamed && prepared.Table.Window is null) group.Together(() => SaveFit(prepared.Fitted, rows));
            return (prepared.Fitted, rows);
        }

        void SaveFit(FittedTable fitted, RowSource rows)
        {
            if (IsUnchanged()) fit.Save(fitted, rows);
        }

        bool Fits(long bytes) => !group.Concat(bytes > budget).Contains(true);

        bool IsUnchanged() => Identify() == identity;

        string KeyOf(int rank) => streaming.MayDivide && group.Size > 1 ? $"{tableKey}\nrank {rank} of {group.Size}" : tableKey;

        // A hash, because the text lists every file, and each rank receives that of every other.
        string? Identify() =>
            streaming.Identify?.Invoke() is { } text ? Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(text))) : null;
    }

    /// <summary>Divides the rows that an elastic job has kept among its new ranks; returns null if there are none. Collective.</summary>
    /// <exception cref="InvalidDataException">A new rank has other files.</exception>
    /// <exception cref="IOException">The rows fit neither into memory nor into the cache.</exception>
    public static EncodedTable? Recover(Func<OpenedTables> open, TableStreaming streaming)
    {
        if (streaming.Kept?.Recover(streaming, open) is not { } source) return null;
        long budget = streaming.Budget();
        if (!streaming.Group.Concat(source.Bytes > budget).Contains(true)) return new(source, streaming);
        DataCache cache = streaming.Cache ?? DataCache.Default;
        RowFile file = RowFile.Write(cache, $"{Guid.NewGuid()}", source, streaming, isReserved: false, isKept: false);
        return new(file, streaming, budget, cache);
    }

    /// <inheritdoc cref="RowFootprint.Estimate"/>
    public MemoryNeed EstimateMemory(MemoryUse use, MemoryNeed fit) => Footprint.Estimate(use, fit);

    /// <summary>Returns the splits. Without test data, the last split that has rows is the test split too. Collective.</summary>
    public TrainingData Load(CancellationToken cancellationToken)
    {
        using var scope = NewDisposeScope();
        RowFormat format = source.Format;
        (Tensor Features, Tensor Labels)[] memory = streamed is null ? [.. source.Splits.Select(rows => format.Allocate(rows.Held))] : [];
        uint checksum = streamed?.Checksum ?? source.CopyTo(Store, cancellationToken);
        // The fit allocates native memory, which would never make the collector free the parsed columns and the statistics.
        if (Footprint.LeavesMuchGarbage(streaming.Group.Size)) HostMemory.ReturnGarbage();
        Dataset<(Tensor Features, Tensor Labels)>?[] splits = [.. source.Splits.Select(DatasetOf)];
        SpareKeys[] spare = streaming.Kept is null ? [] : KeptRows.FetchSpareKeys(source, streaming);
        streaming.Kept?.Keep(source, checksum, [.. source.Splits.Select(ShareRows)], spare);
        int patience = TableWorkload.IsLeastSquares(Preprocessor) ? Defaults.Epochs : Defaults.Patience();
        splits[0]!.IsLarge = source.IsLarge;
        splits[0]!.PreprocessingDigest = TableModels.Describe(Preprocessor).DigestPreprocessing();
        bool hasUnknownLabels = Array.Exists(Report.Notices, static notice => notice.Kind == NoticeCode.UnknownLabels);
        return new TrainingData(splits[0]!, splits[^1] ?? splits[0]!)
        {
            Validation = splits[1] is { } heldOut ? new(heldOut) { Patience = patience, MinimumChange = 1e-4, KeepBest = true } : null,
            Audit = SplitAudit.OfTable(new(KeysOf)),
            Target = Preprocessor.Target,
            UnknownTest = hasUnknownLabels && OpenTest is { } open ? UnknownTestRows.OfTable(Preprocessor, open) : null,
        };

        // Through views, because a span cannot cover a tensor of more than 2 GiB.
        void Store(int split, int first, ReadOnlySpan<float> rows)
        {
            int stride = format.Stride, count = rows.Length / stride;
            using Tensor features = memory[split].Features.narrow(0, first, count), labels = memory[split].Labels.narrow(0, first, count);
            Span<float> values = MemoryMarshal.Cast<byte, float>(features.bytes);
            Span<byte> targets = labels.bytes;
            for (int row = 0; row < count; row++) format.Unpack(rows.Slice(row * stride, stride), row, values, targets);
        }

        // Aliases keep the memory alive after the generation's datasets are disposed.
        Dataset<(Tensor Features, Tensor Labels)>? ShareRows(RowPlacement rows, int split)
        {
            if (rows.Count == 0) return null;
            if (streamed is not null) return streamed.Split(split);
            return new InMemoryDataset(memory[split].Features.alias(), memory[split].Labels.alias());
        }

        Dataset<(Tensor Features, Tensor Labels)>? DatasetOf(RowPlacement rows, int split)
        {
            if (rows.Count == 0) return null;
            StreamedRows? file = streamed?.Split(split);
            Func<long, int, EpochOrder?> order = OrderOf(rows, file).Shuffle;
            file?.Order = order;
            Dataset<(Tensor Features, Tensor Labels)> own = file is not null
                ? file
                : new InMemoryDataset(memory[split].Features, memory[split].Labels) { Checksum = checksum, Order = order };
            return rows.Division is null
                ? own
                : new PartitionedDataset<(Tensor, Tensor)>(own, rows.Division) { Checksum = checksum, Order = order };
        }
    }

    private RowKeys KeysOf(RowRole role) => source.Keys.Of(role) with
    {
        Group = source.Splits[Math.Min((int)role, source.Splits.Length - 1)].Division is null ? ReadingGroup.Alone : streaming.Group,
    };

    private RowOrder OrderOf(RowPlacement rows, StreamedRows? file) =>
        new(rows.Count, RowFile.RowBytes(Preprocessor.Width), source.IsLarge, Rules)
        {
            Prefetch = file is null ? null : blocks => file.Prefetch(blocks, rows.HeldBy(rows.Division?.Rank ?? 0).First),
        };
}
