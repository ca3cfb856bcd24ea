using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Devices.Scoring;
using Skein.Federated.Privacy;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>The sum of all answers to a <see cref="CompactQuery"/>, and the metrics that follow from it.</summary>
/// <param name="Query">The query.</param>
/// <param name="Sums">In rows, or under noise in protected units.</param>
/// <param name="Deviation">The standard deviation of the noise on each sum.</param>
internal sealed record CompactTotal(CompactQuery Query, double[] Sums, double Deviation)
{
    private const int Resamples = 200, Tail = 5, FewUnits = 30;

    // A total of fewer standard deviations of its noise may be no rows at all.
    private const double MinSignal = 2;

    // An evaluation counts whole rows, and a protected unit is spread over several bins.
    private double RowsPerUnit => Query.Noise is null ? 1 : 1000;

    public static CompactTotal Of(CompactQuery query, long[] total, int devices) =>
        new(query, Array.ConvertAll(total, sum => sum / query.Unit), query.Noise?.DeviationOfSum(devices) ?? 0);

    /// <summary>Returns the positive rows by bin or the right predictions by class; or else the others.</summary>
    public double[] ListCounts(bool areHits) => [.. Sums.Where((_, sum) => sum % 2 == (areHits ? 1 : 0))];

    /// <summary>Returns the edges of all bins of two classes, with a width of 1 for the outer ones.</summary>
    public float[] ListBounds() => [Query.Edges[0] - 1, .. Query.Edges, Query.Edges[^1] + 1];

    /// <inheritdoc cref="CalibrationFit.Find" path="/summary"/>
    public LogOddsCalibration? FitCalibration()
    {
        float[] bounds = ListBounds();
        double[] middles = [.. bounds.Zip(bounds.Skip(1), static (low, high) => (low + high) / 2.0)];
        bool clipsClients = Query.Noise!.Scope != PrivacyScope.Samples;
        return CalibrationFit.Find(middles, ListCounts(areHits: false), ListCounts(areHits: true), Deviation, clipsClients);
    }

    /// <summary>Returns the score with its intervals; null without rows, or if the noise drowns them.</summary>
    public TaskScore? Score(Target target)
    {
        if (!HasSignal()) return null;
        TaskScore score = ScoreMetrics(target);
        if (Query.Classes == 0 || score.Comparison is not { Metric: var metric } comparison) return score;
        double[] ofBaseline = metric == "auc" ? [comparison.Baseline, comparison.Baseline] : Resample(target, ofBaseline: true)[metric];
        score.Comparison = comparison.WithSeparateIntervals(score.Intervals![metric], ofBaseline);
        return score;
    }

    /// <summary>Evaluates a histogram of two classes, at whose edges the target decides.</summary>
    public Evaluation Evaluate(Target target, double[] negatives, double[] positives)
    {
        var evaluation = new Evaluation(target);
        int positive = target.PositiveClass;
        float[] edges = ListBounds();
        for (int bin = 0; bin < positives.Length; bin++)
        {
            float logOdds = (edges[bin] + edges[bin + 1]) / 2;
            float probability = (float?)target.Calibration?.ToProbability(logOdds) ?? 1 / (1 + MathF.Exp(-logOdds));
            int predicted = edges[bin] >= CompactScoring.FindDecisionEdge(target) ? positive : 1 - positive;
            Add(1 - positive, negatives[bin]);
            Add(positive, positives[bin]);

            void Add(int label, double units)
            {
                long rows = (long)Math.Round(units * RowsPerUnit);
                if (rows <= 0) return;
                evaluation.AddDecisions(label, predicted, rows);
                evaluation.AddScores(positive, probability, label == positive, rows);
            }
        }

        return evaluation;
    }

    private TaskScore ScoreMetrics(Target target)
    {
        if (Query is { Noise: null, Classes: <= 2 })
        {
            Evaluation exact = Evaluate(target);
            return new(exact)
            {
                Intervals = Query.Classes == 0 ? null : Resample(target),
                Doubts = [.. TargetScore.Scarcity(exact, "add devices").Select(static text => new Notice(NoticeCode.FewHeldOut, text))],
            };
        }

        (IReadOnlyDictionary<string, double> metrics, IReadOnlyDictionary<string, double> baseline) = Measure(target);
        return new((long)Sums.Sum(), metrics)
        {
            Target = target.Name,
            Baseline = MetricTable.BaselineOf(metrics),
            BaselineMetrics = baseline,
            // Accuracy would reward ignoring a rare class.
            Comparison = BaselineComparison.Of(new PairedMetrics(metrics, baseline), Query.Classes == 2 ? "auc" : null),
            Intervals = Resample(target),
        };
    }

    private bool HasSignal() => Query switch
    {
        { Classes: 0 } => StandsOut([Sums[0]]) && (Query.Noise is null || StandsOut([Sums[2]])),
        { Classes: 2, Noise: not null } => StandsOut(ListCounts(areHits: false)) && StandsOut(ListCounts(areHits: true)),
        _ => StandsOut(Sums),
    };

    private bool StandsOut(double[] counts) => counts.Sum() > MinSignal * Deviation * Math.Sqrt(counts.Length);

    private (IReadOnlyDictionary<string, double> Model, IReadOnlyDictionary<string, double> Baseline) Measure(Target target)
    {
        if (Query.Classes > 2) return (ToAccuracy(ListCounts(areHits: true).Sum()), ToAccuracy(Sums.Chunk(2).Max(Enumerable.Sum)));
        Evaluation evaluation = Evaluate(target);
        return (KeepReliable(evaluation.Metrics()), KeepReliable(evaluation.BaselineMetrics()));

        Dictionary<string, double> ToAccuracy(double right) => new() { ["accuracy"] = Math.Clamp(right / Sums.Sum(), 0, 1) };

        // The average precision depends on the few highest scores, which wide bins do not tell apart.
        Dictionary<string, double> KeepReliable(IReadOnlyDictionary<string, double> metrics) =>
            metrics.Where(metric => Query.Noise is null || metric.Key != "average_precision").ToDictionary();
    }

    private Evaluation Evaluate(Target target)
    {
        if (Query.Classes == 2)
        {
            double[] negatives = NoisyCounts.RemoveNegatives(ListCounts(areHits: false));
            return Evaluate(target, negatives, NoisyCounts.RemoveNegatives(ListCounts(areHits: true)));
        }

        long rows = Math.Max(1, (long)Math.Round(Read(0, power: 0)));
        (double Squares, double) baseline = (Math.Max(0, Read(5, power: 2)), Math.Max(0, Read(4, power: 1)));
        double spread = baseline.Squares - (Math.Pow(Read(3, power: 1), 2) / rows);
        return Evaluation.OfErrors(target, rows, spread, (Math.Max(0, Read(2, power: 2)), Math.Max(0, Read(1, power: 1))), baseline);

        double Read(int sum, int power) => Sums[sum] / Query.WeightOf(sum) * RowsPerUnit * Math.Pow(target.Spread, power);
    }

    // A parametric bootstrap. No unit adds more than 1 to a sum, so the sum bounds the variance that the choice of rows gives it.
    private Dictionary<string, double[]> Resample(Target target, bool ofBaseline = false)
    {
        var random = new GaussianNoise(new Random(0).NextBytes);
        List<KeyValuePair<string, double>> values = [];
        for (int trial = 0; trial < Resamples; trial++)
        {
            var draws = new float[Sums.Length];
            random.AddTo(draws, 1);
            double[] sums = [.. Sums.Zip(draws, (sum, draw) => sum + (draw * Math.Sqrt((Deviation * Deviation) + Math.Abs(sum))))];
            values.AddRange(MeasureSide(this with { Sums = sums }));
        }

        return MeasureSide(this).ToDictionary(static metric => metric.Key, metric =>
        {
            double[] sorted = [.. values.Where(one => one.Key == metric.Key).Append(metric).Select(static one => one.Value).Order()];
            int tail = Tail * sorted.Length / Resamples;
            double[] ends = [metric.Value, sorted[tail], sorted[^(tail + 1)], .. BoundFewUnits(metric.Key, metric.Value)];
            return new[] { ends.Min(), ends.Max() };
        });

        IReadOnlyDictionary<string, double> MeasureSide(CompactTotal total) =>
            ofBaseline ? total.Measure(target).Baseline : total.Measure(target).Model;
    }

    // Resampling a few rows never fills the bins that others might have reached, so Wilson's interval of a proportion widens the result.
    private double[] BoundFewUnits(string metric, double value)
    {
        const double Z = 1.96;
        double rarest = Math.Min(ListCounts(areHits: true).Sum(), ListCounts(areHits: false).Sum());
        if (Query.Classes == 0 || rarest >= FewUnits) return [];
        double units = Math.Max(1, metric == "accuracy" ? Sums.Sum() : rarest);
        double centre = (value * units) + (Z * Z / 2);
        double radius = Z * Math.Sqrt((value * (1 - value) * units) + (Z * Z / 4));
        return [Math.Max(0, (centre - radius) / (units + (Z * Z))), Math.Min(1, (centre + radius) / (units + (Z * Z)))];
    }
}
