namespace Skein.Data.Preprocessing;

/// <summary>
/// Finds columns that give away the target. In a sample of rows sorted by one column, it compares how often neighbors disagree in their
/// target with how often any two rows do.
/// </summary>
/// <param name="trainingRows">The number of rows that will be offered.</param>
/// <param name="columns">The number of columns to check.</param>
/// <param name="allColumns">The number of the table's input columns, which limits the sample.</param>
internal sealed class LeakageCheck(long trainingRows, int columns, int allColumns)
{
    private const double LeakErrorRatio = 0.03, EpisodeErrorRatio = 0.1, FewestDisagreements = 10;

    private readonly ulong interval = (ulong)(1 + (trainingRows / Math.Clamp(1_000_000 / allColumns, 200, 5000)));
    private readonly List<double>[] keys = [.. Enumerable.Range(0, columns).Select(static _ => new List<double>())];
    private readonly List<double> targets = [];
    private ulong offered;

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

    /// <summary>Returns whether a column alone predicts the target almost without error.</summary>
    public bool GivesAway(int column, ColumnEncoder encoder, bool isClassification) =>
        NeighborsAgree(column, encoder, isClassification, LeakErrorRatio);

    /// <summary>Returns whether the class changes rarely over time: at most a tenth as often as in shuffled rows.</summary>
    public bool HasEpisodes(int column, DateTimeEncoder encoder) =>
        NeighborsAgree(column, encoder, isClassification: true, EpisodeErrorRatio);

    private bool NeighborsAgree(int column, ColumnEncoder encoder, bool isClassification, double errorRatio)
    {
        if (encoder is VectorEncoder || targets.Count < 2) return false;
        List<double> key = keys[column];
        bool isOrdered = encoder is NumberEncoder or DateTimeEncoder;
        int[] order = [.. Enumerable.Range(0, key.Count).OrderBy(row => key[row]).ThenBy(static row => ValidationSplit.Mix((ulong)row))];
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

    /// <summary>Returns a cell's number, or a hash of its text; infinity if it has neither.</summary>
    public static double KeyOf(Column column, int row) =>
        column.IsMissing(row) || column.Kind == ColumnKind.Vector ? double.PositiveInfinity
        : column.Kind == ColumnKind.Text ? RowScan.HashOf(column, row) >> 11
        : column.Numbers[row];
}
