namespace Skein.Workloads.Forecasting;

/// <summary>The absolute errors of a backtest's model and baseline, in consecutive periods. Not thread-safe.</summary>
/// <param name="periods">The number of periods.</param>
/// <param name="areShort">Whether they are shorter than a horizon.</param>
internal sealed class PairedErrors(int periods, bool areShort)
{
    private const int CountField = 0, ModelField = 1, BaselineField = 2, Fields = 3;

    // Periods that are shorter than a horizon share their origins.
    private const double CorrelationOfShortPeriods = 0.25;

    private readonly double[] sums = new double[periods * Fields];

    public void Add(int period, double error, double baselineError)
    {
        sums[(period * Fields) + CountField]++;
        sums[(period * Fields) + ModelField] += Math.Abs(error);
        sums[(period * Fields) + BaselineField] += Math.Abs(baselineError);
    }

    /// <summary>Compares the mean absolute errors of all ranks. Collective.</summary>
    public BaselineComparison? Compare(ReadingGroup peers)
    {
        peers.Sum(sums);
        double[][] filled = [.. sums.Chunk(Fields).Where(static period => period[CountField] > 0)];
        PairedMetrics all = Measure(filled);
        var blocks = new JackknifeBlocks([.. filled.Select(period => Measure([.. filled.Except([period])]))], (long)all.Weight)
        {
            AreConsecutive = true,
            MinAutocorrelation = areShort ? CorrelationOfShortPeriods : 0,
        };
        return BaselineComparison.Of(all)?.WithJackknife(blocks);
    }

    private static PairedMetrics Measure(double[][] some)
    {
        double count = some.Sum(static period => period[CountField]);
        return new(Average(ModelField), Average(BaselineField), count);

        Dictionary<string, double> Average(int field) => new() { ["mae"] = some.Sum(period => period[field]) / count };
    }
}
