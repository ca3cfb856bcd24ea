using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Data.Preprocessing.Checks;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>
/// A sample of rows with their targets, and one number for each cell. A row's position in the whole table decides whether it is taken, so
/// the sample is the same on any number of ranks.
/// </summary>
/// <param name="columns">The columns.</param>
/// <param name="interval">One in so many rows is taken.</param>
/// <param name="firstRow">The number of rows that earlier ranks offer.</param>
internal sealed class KeySample(ColumnSpec[] columns, long interval, long firstRow) : IRowStatistic
{
    private readonly List<double>[] keys = Array.ConvertAll(columns, static _ => new List<double>());
    private readonly List<double> targets = [];
    private int offered;

    public IReadOnlyList<ColumnSpec> Columns => columns;

    /// <summary>Whether held-out rows are offered too.</summary>
    public bool IncludesHeldOut { get; init; }

    /// <summary>Returns the number that stands for the cell in a row.</summary>
    public Func<Column, int, double> ReadKey { get; init; } = CellKeys.ReadKey;

    /// <summary>Replaces the interval with one for each outcome; or null.</summary>
    public SamplingRates? Rates { get; init; }

    /// <summary>Says whether to leave out a row, given its index among those that this rank offers; or null.</summary>
    public Predicate<int>? Skips { get; init; }

    /// <summary>Returns the number of rows for which a sampled one with this target stands.</summary>
    public long GetInterval(double target) => Rates?.GetInterval(target) ?? interval;

    public double[] CopyTargets() => [.. targets];

    public double[] CopyKeys(int column) => [.. keys[column]];

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(RowBatch rows)
    {
        BatchSplit split = rows.Split;
        for (int row = 0; row < split.Roles.Length; row++)
        {
            if (!IncludesHeldOut && split.Roles[row] != RowRole.Training) continue;
            int index = offered++;
            long oneIn = GetInterval(split.Targets[row]);
            bool isTaken = ValidationSplit.Mix((ulong)(firstRow + index)) % (ulong)oneIn == 0;
            if (!isTaken || Skips?.Invoke(index) == true) continue;
            targets.Add(split.Targets[row]);
            for (int column = 0; column < keys.Length; column++) keys[column].Add(ReadKey(rows[column], row));
        }
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(targets.Count);
        foreach (List<double> values in keys.Append(targets)) writer.Write(MemoryMarshal.AsBytes(CollectionsMarshal.AsSpan(values)));
    }

    public void Merge(BinaryReader other)
    {
        var received = new double[other.ReadInt32()];
        foreach (List<double> values in keys.Append(targets))
        {
            other.ReadExactly(MemoryMarshal.AsBytes(received.AsSpan()));
            values.AddRange(received);
        }
    }
}
