using System.Runtime.InteropServices;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>
/// Counts every value of a category column exactly, in one pass and in bounded memory. A rank moves its counts to a temporary file whenever
/// they fill its memory. The ranks then add them up on the owners of the values' hashes, a range of <see cref="PartitionedCounts"/> at a
/// time, and keep only the most frequent.
/// </summary>
/// <param name="input">The column.</param>
/// <param name="memory">The bytes that this rank's counts may take.</param>
internal sealed class CategoryTally(ColumnProfile input, long memory) : IRowCollector, IDisposable
{
    // A string's header and its entry in a dictionary.
    private const int BytesAroundValue = 80;

    // Short values take several times as much in memory as in a message.
    private const int Expansion = 8;

    private readonly Dictionary<string, long> counts = new(StringComparer.Ordinal);
    private readonly List<PartitionedCounts> runs = [];
    private FileStream? file;
    private long bytes;

    public string Name => input.Name;

    public IReadOnlyList<ColumnSpec> Columns => [input.ToSpec()];

    public void Add(RowBatch rows) => CategoryFit.Count(rows[0], rows.Split.TrainingRows, Add);

    /// <exception cref="IOException">The temporary file cannot be written.</exception>
    public void Add(string value, long count)
    {
        CollectionsMarshal.GetValueRefOrAddDefault(counts, value, out bool isKnown) += count;
        if (isKnown) return;
        bytes += BytesAroundValue + (sizeof(char) * value.Length);
        if (bytes > memory) Spill();
    }

    /// <summary>Returns the most frequent values of all ranks. Collective, and called once.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="limit">The number of values.</param>
    /// <param name="roundMemory">The bytes that one round of the sums may take on a rank.</param>
    public FrequentValues Finish(ReadingGroup group, int limit, long roundMemory)
    {
        // The last counts need no file, so most tables have none.
        using var last = new MemoryStream();
        EndRun(last);
        counts.TrimExcess();
        long largest = group.Concat(runs.Sum(static run => run.Bytes)).Max();
        int rounds = (int)Math.Min(PartitionedCounts.Partitions, 1 + (Expansion * largest / roundMemory));

        var frequent = new FrequentValues([], Distinct: 0);
        for (int round = 0; round < rounds; round++)
        {
            int first = round * PartitionedCounts.Partitions / rounds;
            int end = (round + 1) * PartitionedCounts.Partitions / rounds;
            SumOnOwners(group, runs.SelectMany(run => run.Read(first, end)));
            frequent = frequent.Join(FrequentValues.Of(counts, limit), limit);
            counts.Clear();
        }

        return frequent.Gather(group, limit);
    }

    public void Dispose() => file?.Dispose();

    private void Spill()
    {
        try
        {
            file ??= new(SpillFile.CreateUnnamed(), FileAccess.ReadWrite);
            EndRun(file);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            throw new IOException(
                $"counting the many values of '{Name}' needs a temporary file in {DataCache.Default.Folder} ({error.Message}): make room "
                + $"there, move the cache with XDG_CACHE_HOME, or pass --ignore {ShellWord.Quote(Name)}",
                error);
        }
    }

    private void EndRun(Stream stream)
    {
        runs.Add(PartitionedCounts.Write(stream, counts));
        counts.Clear();
        bytes = 0;
    }

    // Leaves the totals of this rank's values in the counts.
    private void SumOnOwners(ReadingGroup group, IEnumerable<CountedValue> values)
    {
        if (group.Size > 1)
        {
            CountedValue[] own = [.. values];
            var route = new Route(group, Array.ConvertAll(own, one => group.OwnerOf(Identifier.Of(one.Value).Hash)));
            string[] texts = route.Send(Array.ConvertAll(own, static one => one.Value));
            long[] rows = route.Send(Array.ConvertAll(own, static one => one.Count));
            values = texts.Zip(rows, static (text, count) => new CountedValue(text, count));
        }

        foreach ((string value, long count) in values) CollectionsMarshal.GetValueRefOrAddDefault(counts, value, out _) += count;
    }
}
