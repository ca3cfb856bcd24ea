using System.Runtime.CompilerServices;

namespace Skein.Data.Preprocessing;

/// <summary>
/// Finds columns that give away the target. In a sample of rows sorted by one column, it compares how often neighbors disagree in their
/// target with how often any two rows do.
/// </summary>
/// <param name="trainingRows">The number of rows that all ranks will offer.</param>
/// <param name="firstRow">The number of those on earlier ranks.</param>
/// <param name="columns">The number of columns to check, which limits the sample.</param>
internal sealed class LeakageCheck(long trainingRows, long firstRow, int columns)
{
    private const double LeakErrorRatio = 0.03, EpisodeErrorRatio = 0.1, FewestDisagreements = 10;

    private readonly ulong interval = (ulong)(1 + (trainingRows / Math.Clamp(1_000_000 / columns, 200, 5000)));
    private readonly List<double>[] keys = [.. Enumerable.Range(0, columns).Select(static _ => new List<double>())];
    private List<double> targets = [];
    private double[][] merged = [];
    private ulong offered = (ulong)firstRow;

    /// <summary>Offers the given rows for the sample.</summary>
    public void Add(LabeledRows batch, ReadOnlySpan<int> rows)
    {
        foreach (int row in rows)
        {
            if (ValidationSplit.Mix(offered++) % interval != 0) continue;
            targets.Add(batch.Targets[row]);
            for (int i = 0; i < keys.Length; i++) keys[i].Add(KeyOf(batch.Columns[i], row));
        }
    }

    /// <summary>Collects the whole sample of this rank's share of the columns, by which the checks count them. Collective.</summary>
    public void Merge(ReadingGroup group) =>
        (merged, targets) = (TableStatistics.Transpose(group, keys), [.. group.Concat(targets.ToArray())]);

    /// <summary>Returns whether a column alone predicts the target almost without error.</summary>
    public bool GivesAway(int column, ColumnEncoder encoder, bool isClassification) =>
        NeighborsAgree(column, encoder, isClassification, LeakErrorRatio);

    /// <summary>Returns whether the class changes rarely over time: at most a tenth as often as in shuffled rows.</summary>
    public bool HasEpisodes(int column, DateTimeEncoder encoder) =>
        NeighborsAgree(column, encoder, isClassification: true, EpisodeErrorRatio);

    private bool NeighborsAgree(int column, ColumnEncoder encoder, bool isClassification, double errorRatio)
    {
        if (encoder is VectorEncoder || targets.Count < 2) return false;
        double[] key = merged[column];
        bool isOrdered = encoder is NumberEncoder or DateTimeEncoder;
        int[] order = Order(key);
        double errors = 0, pairs = 0;
        for (int i = 1; i < order.Length; i++)
        {
            if (!isOrdered && key[order[i]] != key[order[i - 1]]) continue;
            double difference = targets[order[i]] - targets[order[i - 1]];
            errors += isClassification ? Math.Min(1, Math.Abs(difference)) : difference * difference;
            pairs++;
        }

        if (pairs < Math.Max(2 * FewestDisagreements, order.Length / 2)) return false;
        if (!isClassification)
        {
            double mean = targets.Average();
            return errors < errorRatio / 3 * pairs * 2 * targets.Average(target => Math.Pow(target - mean, 2));
        }

        double[] shares = [.. targets.CountBy(static label => label).Select(entry => (double)entry.Value / targets.Count)];
        double byChance = pairs * (1 - shares.Sum(static share => share * share));

        // Sorted by a perfect predictor, neighbors still differ once between any two classes.
        return byChance >= FewestDisagreements && errors - (isOrdered ? shares.Length - 1 : 0) < errorRatio * byChance;
    }

    /// <summary>Returns the rows in the order of their keys, and those with equal keys in a random order.</summary>
    public static int[] Order(double[] keys)
    {
        int[] rows = [.. Enumerable.Range(0, keys.Length)];
        Array.Sort(rows, [MethodImpl(MethodImplOptions.AggressiveOptimization)] (one, other) => keys[one] != keys[other]
            ? keys[one].CompareTo(keys[other])
            : ValidationSplit.Mix((ulong)one).CompareTo(ValidationSplit.Mix((ulong)other)));
        return rows;
    }

    /// <summary>Returns a cell's number, or a hash of its text; infinity if it has neither.</summary>
    public static double KeyOf(Column column, int row) =>
        column.IsMissing(row) || column.Kind == ColumnKind.Vector ? double.PositiveInfinity
        : column.Kind == ColumnKind.Text ? RowScan.HashOf(column, row) >> 11
        : column.Numbers[row];
}
