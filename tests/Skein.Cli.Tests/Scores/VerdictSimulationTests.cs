using Skein.Data.Detection;
using Skein.Data.Prediction;
using Skein.Data.Segmentation;
using Skein.Data.Storage;
using Skein.Jobs.Results;
using Skein.Jobs.Workers;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;
using Skein.Workloads.Forecasting;
using Skein.Workloads.Recommending;

namespace Skein.Cli.Tests;

/// <summary>
/// Scores generated predictions as a job would. Each kind has a clearly better model, and one that differs from its baseline but has the
/// same expected score.
/// </summary>
[Trait("Tier", "Full")]
public sealed class VerdictSimulationTests
{
    private const int Draws = 400, DrawsOfBetter = 100;

    private readonly Random random = new(1);

    [Theory]
    [InlineData(0.5, 40)]
    [InlineData(0.5, 1000)]
    [InlineData(0.08, 200)]
    [InlineData(0.02, 1000)]
    [InlineData(0.92, 200)]
    public void Two_classes(double positiveShare, int rows) => Check(isBetter =>
    {
        double[] truth = [.. Enumerable.Range(0, rows).Select(_ => random.NextDouble() < positiveShare ? 1.0 : 0)];
        // Around the same center, a wider spread of the common class leaves the AUC at 0.5.
        double spread = positiveShare < 0.5 || isBetter ? 1 : 0.3;
        double[] logits = Array.ConvertAll(truth, label => label == 0 ? Normal() : (isBetter ? 3 : 0) + (spread * Normal()));
        return ScoreRows(WithShares(1 - positiveShare, positiveShare), ToProbabilities(logits), truth);
    });

    [Theory]
    [InlineData(24)]
    [InlineData(100)]
    public void Images_of_patients_who_have_one_class_each(int patients) => Check(isBetter =>
    {
        const int Images = 8;
        double[] ofPatients = [.. Enumerable.Range(0, patients).Select(patient => (isBetter ? 3 * (patient % 2) : 0) + Normal())];
        byte[] blocks = [.. Enumerable.Range(0, patients * Images).Select(static image => (byte)(image / Images))];
        double[] logits = Array.ConvertAll(blocks, patient => ofPatients[patient] + (0.2 * Normal()));
        double[] truth = Array.ConvertAll(blocks, static patient => patient % 2.0);
        return ScoreRows(WithShares(0.5, 0.5), ToProbabilities(logits), truth, blocks);
    });

    [Theory]
    [InlineData(50)]
    [InlineData(500)]
    public void Three_classes(int rows) => Check(isBetter =>
    {
        double[] shares = [0.5, 0.3, 0.2];
        return ScoreDecisions(shares, rows, label => random.NextDouble() < (isBetter ? 0.95 : shares[0]) ? label : (label + 1) % 3);
    });

    [Theory]
    [InlineData(150)]
    [InlineData(300)]
    public void Three_classes_of_which_one_dominates(int rows) => Check(isBetter =>
    {
        // Guessing with these frequencies has the macro F1 of always predicting the first class: 0.308.
        double[] guesses = [0.62, 0.19, 0.19];
        return ScoreDecisions([0.86, 0.08, 0.06], rows, label => isBetter && random.NextDouble() < 0.9 ? label : DrawClass(guesses));
    });

    [Theory]
    [InlineData(100)]
    [InlineData(1000)]
    public void Numbers_with_heavy_tails(int rows) => Check(isBetter =>
    {
        double[] signal = [.. Enumerable.Range(0, rows).Select(_ => 2 * Normal())];
        // Twice the signal is as far from it as the mean is.
        float[] predictions = Array.ConvertAll(signal, value => (float)(isBetter ? value : 2 * value));
        return ScoreRows(new("y"), predictions, Array.ConvertAll(signal, value => value + StudentOfThreeDegrees()));
    });

    [Theory]
    [InlineData(1, 50)]
    [InlineData(1, 1000)]
    [InlineData(1.5, 300)]
    public void Amounts_whose_rare_large_values_favor_the_baseline(double deviationOfLog, int rows) => Check(isBetter =>
    {
        double mean = Math.Exp(deviationOfLog * deviationOfLog / 2);
        double[] truth = [.. Enumerable.Range(0, rows).Select(_ => Math.Exp(deviationOfLog * Normal()))];
        float[] predictions = Array.ConvertAll(truth, value => (float)(isBetter ? value * (1 + (0.1 * Normal())) : mean - 1));
        return ScoreRows(new("y") { Center = (float)mean + 1 }, predictions, truth);
    });

    [Theory]
    [InlineData(60)]
    [InlineData(1000)]
    public void Numbers_by_time_with_correlated_errors(int rows) => Check(isBetter =>
    {
        double[] truth = DrawSeries(rows);
        float[] predictions = [.. truth.Zip(DrawSeries(rows), (value, error) => (float)(value + ((isBetter ? 0.2 : 1) * error)))];
        byte[] periods = [.. Enumerable.Range(0, rows).Select(row => (byte)(row * 10 / rows))];
        return ScoreRows(new("y"), predictions, truth, periods, isByTime: true);
    });

    [Theory]
    [InlineData(1, 1, 30)]
    [InlineData(1, 6, 48)]
    [InlineData(1, 7, 140)]
    [InlineData(12, 6, 6)]
    public void Forecasts_with_correlated_errors(int series, int horizon, int steps) =>
        Check(isBetter => ScoreForecasts(series, horizon, steps, isBetter));

    [Theory]
    [InlineData(6)]
    [InlineData(24)]
    public void A_short_backtest_of_one_series_claims_no_false_win(int steps) =>
        Assert.InRange(CountWins(() => ScoreForecasts(series: 1, horizon: 6, steps, isBetter: false), Draws), 0, 0.05);

    [Fact]
    public void Two_horizons_of_one_series_show_a_win_over_a_baseline_that_misses_the_trend()
    {
        double wins = CountWins(() => ScoreForecasts(series: 1, horizon: 12, steps: 24, isBetter: true, slope: 1), DrawsOfBetter);

        Assert.InRange(wins, 0.95, 1);
    }

    [Theory]
    [InlineData(40)]
    [InlineData(120)]
    public void Recommendations(int users) => Check(isBetter =>
    {
        string[] items = ["wanted", "a", "b", "c"];
        var none = SparseRows.Of(new int[users]);
        var hidden = SparseRows.Of([.. Enumerable.Repeat(1, users)], [.. Enumerable.Repeat(new Cell(1, 0), users)]);
        Identifier[] names = [.. Enumerable.Range(0, users).Select(_ => new Identifier((ulong)random.NextInt64(), 0))];
        var log = new LogSummary("log", null, items, items, users, users, 1, LearnsHeldOut: false);
        // The first place is worth twice the third.
        var score = new RankingScore(log, new(names, none, hidden, none, null), isTest: false)
        {
            Popular = new LuckyRanker(items, random, chance: 0.2, place: 0),
        };
        LuckyRanker model = isBetter ? new(items, random, chance: 0.8, place: 0) : new(items, random, chance: 0.4, place: 2);
        return score.Of(model, new() { Workers = 1 }).Comparison;
    });

    [Theory]
    [InlineData(15)]
    [InlineData(60)]
    public void Boxes(int images) => Check(isBetter =>
    {
        AveragePrecision model = new(), baseline = new();
        Box[] objects = [new("a", 0, 0, 0.2f, 0.2f), new("a", 0.5f, 0.5f, 0.7f, 0.7f)];
        for (int image = 0; image < images; image++)
        {
            model.Add(objects, Find(isBetter ? 0.97 : 0.3));
            baseline.Add(objects, Find(0.3));
        }

        return model.CompareWith(baseline, images);

        Box[] Find(double chance) => Array.ConvertAll(
            objects, box => (random.NextDouble() < chance ? box : new("a", 0.8f, 0, 1, 0.2f)) with { Score = random.NextSingle() });
    });

    [Theory]
    [InlineData(8)]
    [InlineData(60)]
    public void Masks(int images) => Check(isBetter =>
    {
        const int Pixels = 50;
        string[] labels = ["background", "organ"];
        MaskOverlap[] results = [.. Enumerable.Range(0, images).Select(_ => new MaskOverlap(labels))];
        foreach (MaskOverlap result in results)
        {
            int size = random.Next(4, 12);
            // All or nothing, with the Dice score of marking every pixel as the chance.
            int shift = random.NextDouble() < 2.0 * size / (size + Pixels) ? 0 : size;
            result.Add(Mark(0, size), Mark(isBetter ? random.Next(2) : shift, size));
        }

        return MaskOverlap.Sum(labels, results).ToScore("images", results).Comparison;

        static byte[] Mark(int start, int size) =>
            [.. Enumerable.Range(0, Pixels).Select(at => (byte)(at >= start && at < start + size ? 1 : 0))];
    });

    [Theory]
    [InlineData(2)]
    [InlineData(32)]
    public void Language_models_that_gain_a_little_often_and_lose_much_rarely(int samplesOfBlock) => Check(isBetter =>
    {
        double[] before = [.. Enumerable.Range(0, TextBlocks.MaxBlocks).Select(_ => 3 + random.NextDouble())];
        double[] after =
            Array.ConvertAll(before, loss => loss - (isBetter ? 1 : 0) + Enumerable.Range(0, samplesOfBlock).Average(DrawChange));
        return TextBlocks.Compare(after.Average(), before.Average(), after, before);

        double DrawChange(int sample) => 0.3 * (-Math.Log(1 - random.NextDouble()) - 1);
    });

    [Theory]
    [InlineData(40)]
    [InlineData(360)]
    public void Built_in_classifiers(int rows) => Check(isBetter =>
    {
        // The least favorable pairing: the model is right only where the baseline is wrong.
        double baseline = Enumerable.Range(0, rows).Average(_ => random.Next(2));
        double model = isBetter ? Enumerable.Range(0, rows).Average(_ => random.NextDouble() < 0.97 ? 1 : 0) : 1 - baseline;
        return new BaselineComparison("accuracy", model, baseline)
            .WithSeparateIntervals(MetricIntervals.OfShare(model, rows), MetricIntervals.OfShare(baseline, rows));
    });

    private static void Check(Func<bool, BaselineComparison?> draw)
    {
        double ofEqual = CountWins(() => draw(false), Draws);
        double ofBetter = CountWins(() => draw(true), DrawsOfBetter);
        Assert.InRange(ofEqual, 0, 0.05);
        Assert.InRange(ofBetter, 0.95, 1);
    }

    private static double CountWins(Func<BaselineComparison?> draw, int draws)
    {
        double share = Enumerable.Range(0, draws).Average(_ => Verdict.Decide(draw()!).Outcome == "better" ? 1 : 0);
        TestContext.Current.TestOutputHelper!.WriteLine($"{share:P1} of {draws} draws win");
        return share;
    }

    private static Target WithShares(params double[] shares) =>
        new("y") { Labels = [.. shares.Select(static (_, label) => $"{label}")], Shares = shares };

    private static float[] ToProbabilities(double[] logits) =>
        [.. logits.Select(static logit => (float)(1 / (1 + Math.Exp(-logit)))).SelectMany(static one => new[] { 1 - one, one })];

    private static BaselineComparison? ScoreRows(
        Target target, float[] predictions, double[] truth, byte[]? blocks = null, bool isByTime = false)
    {
        var batch = new ScoredBatch([.. Enumerable.Range(0, truth.Length)], predictions, truth, Weights: null);
        var intervals = new MetricIntervals(target, truth.Length, blocks) { IsByTime = isByTime };
        return new TaskScore(ScoredBatch.Evaluate([batch], target, ReadingGroup.Alone, intervals)).Comparison;
    }

    private BaselineComparison? ScoreDecisions(double[] shares, int rows, Func<int, int> decide)
    {
        double[] truth = [.. Enumerable.Range(0, rows).Select(_ => DrawClass(shares))];
        IEnumerable<int> decisions = truth.Select(label => decide((int)label));
        return ScoreRows(WithShares(shares), [.. decisions.SelectMany(one => shares.Select((_, label) => label == one ? 1f : 0))], truth);
    }

    private BaselineComparison? ScoreForecasts(int series, int horizon, int steps, bool isBetter, double slope = 0)
    {
        const int Earlier = 12;
        var plan = new ForecastPlan("y", null, new("t", TimeNotation.Date), new(SeriesTime.Day, StepUnit.Second), horizon, [])
        {
            Smoothing = new(1, 0.02, 0, 0, 0, 0),
            Cycles = [],
            Calendar = [],
            AllowsShortBlocks = true,
            BaselineSeason = slope > 0 ? horizon : 1,
        };
        SeriesTime[] times = [.. Enumerable.Range(0, Earlier + steps + horizon).Select(static day => new SeriesTime(day * SeriesTime.Day))];
        TimeSeries[] all = [.. Enumerable.Range(0, series).Select(_ => new TimeSeries("", plan.Frequency, DrawValues(), times, []))];
        return new Backtest(plan, all, ReadingGroup.Alone, times[Earlier].Instant).Score(Predict, [], ReadingGroup.Alone).Comparison;

        double[] DrawValues() => [.. DrawSeries(Earlier + steps).Select((value, step) => value + (slope * step))];

        // The model makes the errors that the last value would make on another series without a trend.
        ForecastValue[] Predict(TimeSeries own, ForecastCase[] cases)
        {
            double[] other = DrawSeries(own.Values.Length);
            return Array.ConvertAll(cases, one =>
            {
                double error = other[one.Origin] - other[one.Origin + one.Step];
                return new ForecastValue(own.Values[one.Origin + one.Step] + ((isBetter ? 0.2 : 1) * error), 0, 0);
            });
        }
    }

    private double[] DrawSeries(int steps)
    {
        const double Correlation = 0.7;
        var values = new double[steps];
        values[0] = Normal();
        double innovation = Math.Sqrt(1 - (Correlation * Correlation));
        for (int at = 1; at < steps; at++) values[at] = (Correlation * values[at - 1]) + (innovation * Normal());
        return values;
    }

    private int DrawClass(double[] shares)
    {
        double draw = random.NextDouble();
        return shares.SkipLast(1).TakeWhile(share => (draw -= share) >= 0).Count();
    }

    private double Normal() => Math.Sqrt(-2 * Math.Log(1 - random.NextDouble())) * Math.Cos(Math.Tau * random.NextDouble());

    private double StudentOfThreeDegrees() => Normal() / Math.Sqrt(Enumerable.Range(0, 3).Average(_ => Math.Pow(Normal(), 2)));

    /// <summary>Lists the first item at a place with some chance, and otherwise not at all.</summary>
    private sealed class LuckyRanker(string[] items, Random random, double chance, int place) : Ranker(items)
    {
        public override RankedItem[] Rank(ReadOnlySpan<Cell> history, int top)
        {
            RankedItem[] list = [new(1, 0), new(2, 0), new(3, 0)];
            if (random.NextDouble() < chance) list[place] = new(0, 0);
            return list;
        }
    }
}
