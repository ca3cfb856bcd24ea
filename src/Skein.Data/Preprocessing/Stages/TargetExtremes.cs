using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>The distribution of a regression's target, and the places of its largest and smallest values.</summary>
internal sealed class TargetExtremes : IRowStatistic
{
    // Both are in descending order, so the second holds negated values. Of equal values, the earlier row comes first.
    private readonly List<(double Value, string Place)> largest = [], smallest = [];

    public IReadOnlyList<ColumnSpec> Columns => [];

    public NumberSketch Training { get; } = new();

    /// <summary>Returns the rows that lie farthest outside a range, at most <see cref="Outliers.MaxRows"/>.</summary>
    public (double Value, string Place)[] ListFarthest(float low, float high, long count) =>
    [
        .. largest.Union(smallest.Select(static row => (Value: -row.Value, row.Place)))
            .OrderByDescending(row => Math.Max(low - row.Value, row.Value - high))
            .Take((int)Math.Min(count, Outliers.MaxRows)),
    ];

    public void Add(RowBatch rows)
    {
        double[] targets = rows.Split.Targets;
        foreach (int row in rows.Split.TrainingRows) Training.Add((float)targets[row]);
        Collect(largest, rows, sign: 1);
        Collect(smallest, rows, sign: -1);
    }

    public void Write(BinaryWriter writer)
    {
        Training.Write(writer);
        writer.Write(largest.Count);
        foreach ((double value, string place) in largest.Concat(smallest))
        {
            writer.Write(value);
            writer.Write(place);
        }
    }

    public void Merge(BinaryReader other)
    {
        Training.Merge(other);
        int count = other.ReadInt32();
        for (int at = 0; at < 2 * count; at++) Insert(at < count ? largest : smallest, other.ReadDouble(), other.ReadString());
    }

    // In a sorted table, every row is a new extreme, so only a batch's best rows get the text of their place.
    private static void Collect(List<(double Value, string Place)> kept, RowBatch rows, int sign)
    {
        double[] targets = rows.Split.Targets;
        double min = kept.Count < Outliers.MaxRows ? double.NegativeInfinity : kept[^1].Value;
        List<int> candidates = [];
        for (int row = 0; row < targets.Length; row++)
        {
            if (sign * targets[row] > min) candidates.Add(row);
        }

        foreach (int row in candidates.OrderByDescending(row => sign * targets[row]).Take(Outliers.MaxRows))
        {
            Insert(kept, sign * targets[row], rows.Source.Locate(row));
        }
    }

    private static void Insert(List<(double Value, string Place)> kept, double value, string place)
    {
        kept.Insert(kept.FindLastIndex(row => row.Value >= value) + 1, (value, place));
        if (kept.Count > Outliers.MaxRows) kept.RemoveAt(Outliers.MaxRows);
    }
}
