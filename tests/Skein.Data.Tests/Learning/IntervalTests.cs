using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Splitting;

namespace Skein.Data.Tests;

public sealed class IntervalTests
{
    private const int Trials = 200;

    private static readonly Target Number = new("y"), Binary = new("y") { Labels = ["no", "yes"] };

    // The truth is the metric of 200,000 rows from the same source. 0.89 is four standard errors below 0.95.
    [Theory]
    [InlineData(true, "rows")]
    [InlineData(true, "groups")]
    [InlineData(true, "time")]
    [InlineData(false, "rows")]
    [InlineData(false, "groups")]
    [InlineData(false, "time")]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public void Intervals_cover_the_true_metric_about_19_times_in_20(bool isBinary, string dependence)
    {
        var random = new Random(1);
        Target target = isBinary ? Binary : Number;
        IReadOnlyDictionary<string, double> truth = Simulate(target, 200_000, "rows", random).Metrics();

        Evaluation[] trials = [.. Enumerable.Range(0, Trials).Select(_ => Simulate(target, 300, dependence, random))];

        OrderedDictionary<string, double[]>[] intervals = Array.ConvertAll(trials, static one => one.Intervals!.Around(one.Metrics()));
        Assert.All(truth, metric => Assert.InRange(
            intervals.Average(one => one[metric.Key][0] <= metric.Value && metric.Value <= one[metric.Key][1] ? 1 : 0), 0.89, 0.99));
    }

    [Fact]
    public void A_perfect_score_gets_the_interval_of_Wilson()
    {
        Evaluation evaluation = Evaluate(Binary, [.. Enumerable.Range(0, 20).Select(static row => (row % 2f, row % 2.0))], null);

        OrderedDictionary<string, double[]> intervals = evaluation.Intervals!.Around(evaluation.Metrics());

        // scipy.stats.binomtest(n, n).proportion_ci(method="wilson"), for the 20 rows and the 10 of a class.
        Assert.Equal(0.83887, intervals["accuracy"][0], 1e-5);
        Assert.Equal(0.72247, intervals["auc"][0], 1e-5);
        Assert.All(intervals.Values, static interval => Assert.Equal(1, interval[1]));
    }

    /// <summary>Draws a signal and an error for each row. Groups share most of theirs, and in time they change slowly.</summary>
    private static Evaluation Simulate(Target target, int rows, string dependence, Random random)
    {
        (double signal, double error) = (Normal(), Normal());
        var samples = new (float, double)[rows];
        for (int row = 0; row < rows; row++)
        {
            double memory = dependence switch { "time" => 0.8, "groups" when row % 6 > 0 => 0.98, _ => 0 };
            (signal, error) = (Next(signal), Next(error));
            samples[row] = target.IsClassification
                ? ((float)(1 / (1 + Math.Exp(1 - (2 * signal)))), signal + error > 0.5 ? 1 : 0)
                : ((float)signal, signal + error);

            double Next(double last) => (memory * last) + (Math.Sqrt(1 - (memory * memory)) * Normal());
        }

        var keys = new RowKeys(
            new short[rows], dependence == "groups" ? [.. Enumerable.Range(0, rows).Select(static row => row / 6)] : null,
            dependence == "time" ? [.. Enumerable.Range(0, rows).Select(static row => (double)row)] : null);
        return Evaluate(target, samples, keys.Blocks());

        double Normal() => Math.Sqrt(-2 * Math.Log(1 - random.NextDouble())) * Math.Cos(2 * Math.PI * random.NextDouble());
    }

    private static Evaluation Evaluate(Target target, (float Predicted, double Actual)[] rows, byte[]? blocks)
    {
        var evaluation = new Evaluation(target) { Intervals = new(target, rows.Length, blocks) };
        float[] predictions =
            [.. rows.SelectMany(row => target.IsClassification ? [1 - row.Predicted, row.Predicted] : (float[])[row.Predicted])];
        double[] truth = Array.ConvertAll(rows, static row => row.Actual);
        evaluation.Add(predictions, truth);
        evaluation.Intervals.Add([.. Enumerable.Sequence(0L, rows.Length - 1, 1)], predictions, truth);
        return evaluation;
    }
}
