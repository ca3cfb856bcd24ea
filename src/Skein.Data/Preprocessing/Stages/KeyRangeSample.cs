using System.Runtime.CompilerServices;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>
/// The training rows whose integers lie in some short, random ranges, without duplicates. Unlike a sample of single rows, it has several
/// rows of each value, and those of its neighbors. It is the same on any number of ranks.
/// </summary>
internal sealed class KeyRangeSample : IRowStatistic
{
    private const int ValuesPerRange = 16, RowsPerValue = 8;

    private readonly TableSplit split;
    private readonly double rangeWidth;
    private readonly long rowInterval, rangeInterval, maxRows;
    private int localRow;

    /// <summary>Starts an empty sample of about one in <paramref name="interval"/> rows.</summary>
    public KeyRangeSample(ColumnProfile column, TableSplit split, long interval)
    {
        this.split = split;
        Columns = [column.ToSpec()];
        rangeWidth = ValuesPerRange * (column.Max - column.Min).GetValueOrDefault() / column.Distinct;
        rowInterval = Math.Max(1, split.Sides.TrainingRows / column.Distinct / RowsPerValue);
        rangeInterval = interval / rowInterval;
        // One range may hold most of the table.
        maxRows = 4 * split.Sides.TrainingRows / interval;
    }

    public IReadOnlyList<ColumnSpec> Columns { get; }

    /// <summary>False if a sample of single rows has enough of each value.</summary>
    public bool IsNeeded => rangeInterval > 1;

    public List<double> Keys { get; } = [];

    public List<double> Targets { get; } = [];

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(RowBatch rows)
    {
        ReadOnlySpan<double> keys = rows[0].Numbers;
        foreach (int row in rows.Split.TrainingRows)
        {
            if (!double.IsFinite(keys[row])) continue;
            long range = (long)Math.Floor(keys[row] / rangeWidth);
            bool isTaken = IsDrawn(range, rangeInterval) && IsDrawn(split.FirstRow + localRow + row, rowInterval);
            if (isTaken && !split.IsCopy(localRow + row)) Keep(keys[row], rows.Split.Targets[row]);
        }

        localRow += rows.Count;
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(Keys.Count);
        foreach ((double key, double target) in Keys.Zip(Targets))
        {
            writer.Write(key);
            writer.Write(target);
        }
    }

    public void Merge(BinaryReader other)
    {
        int count = other.ReadInt32();
        for (int row = 0; row < count; row++) Keep(key: other.ReadDouble(), target: other.ReadDouble());
    }

    private static bool IsDrawn(long index, long oneIn) => ValidationSplit.Mix((ulong)index) % (ulong)oneIn == 0;

    private void Keep(double key, double target)
    {
        if (Keys.Count >= maxRows) return;
        Keys.Add(key);
        Targets.Add(target);
    }
}
