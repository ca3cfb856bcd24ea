using System.Numerics.Tensors;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Federated;
using Skein.Federated.Devices.Scoring;
using Skein.Federated.Privacy;
using Skein.Training.Data;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>Calibrates and scores the model of a private run or an edge fleet, from the sums of a <see cref="CompactQuery"/>.</summary>
/// <remarks>
/// A device of a dozen rows cannot spare validation rows, so a histogram of the training rows chooses the threshold. It also places the
/// bins of the held-out rows, which have no part in any choice.
/// <para>
/// These sums replace the pooled score under differential privacy. They also do so if edge devices and sites with a traffic limit are the
/// majority, or are needed for a secure sum. They do not choose the best round. Two classes get <c>accuracy</c>, <c>auc</c>, <c>f1</c> and,
/// without noise, <c>average_precision</c>; a rare class also gets a threshold, which every party's model includes. More classes get
/// <c>accuracy</c>, and a number gets <c>rmse</c>, <c>mae</c> and <c>r2</c>. With the coordinator's <c>--time-column</c>, or on an edge
/// device with its <c>--group-column</c>, only a device's own test data or split is scored.
/// </para>
/// <para>
/// Under privacy, each protected row, group or site adds a norm of at most 1, so groups or sites have about equal weight. A regression's
/// errors are clipped at three times the target's spread. A site whose <c>--max-epsilon</c> does not cover the sums sends none, and still
/// gets the model.
/// </para>
/// <para>
/// Clipping shrinks the gradients of a rare class most, so a private model's own probabilities are far too low. The histogram of the
/// training rows therefore also gives a <see cref="LogOddsCalibration"/>. The weights and all edges keep the network's own log-odds.
/// </para>
/// </remarks>
internal sealed class CompactScoring(SchemaFederation task, ModelDescription agreed) : ICompactPlan
{
    // Each bin has noise of its own. Fewer than six would lower an AUC by more than about 0.02.
    private const int ExactBins = 256, NoisyBins = 64, FewestScoreBins = 6, DeviationsPerScoreBin = 5;

    // DP-SGD spreads the scores over so many bins that their noise would decide a small federation's calibration.
    private const int SampleBins = 32;

    // The edges reach log-odds of 16, and are almost even up to 4.
    private const double EvenLogOdds = 4, Reach = 4;

    private readonly PooledScoring pooled = new(task, agreed);
    private readonly Target target = agreed.ReadTarget();

    /// <summary>Returns the network's log-odds from which the positive class is predicted.</summary>
    public static float FindDecisionEdge(Target target)
    {
        float edge = target.Threshold is { } threshold ? MathF.Log(threshold / (1 - threshold)) : 0;
        return Math.Clamp(target.Calibration?.Invert(edge) ?? edge, -100, 100);
    }

    public CompactQuery Begin(bool hasNoise)
    {
        int classes = target.Labels.Count;
        int noisyBins = task.Privacy == PrivacyScope.Samples ? SampleBins : NoisyBins;
        float[] edges = classes == 2 ? SpreadEdges(hasNoise ? noisyBins : ExactBins) : [];
        return new(classes, target.PositiveClass, target.Standardize(target.Baseline), edges, IsCalibration: classes == 2, Noise: null);
    }

    public CompactOutcome Calibrate(CompactQuery query, long[] total, int devices)
    {
        var sums = CompactTotal.Of(query, total, devices);
        double[] negatives = Estimate(areHits: false), positives = Estimate(areHits: true);
        double share = positives.Sum() / (positives.Sum() + negatives.Sum());
        bool hasBothClasses = share is > 0 and < 1;
        Target tuned = hasBothClasses ? target with { Shares = query.Positive == 1 ? [1 - share, share] : [share, 1 - share] } : target;
        if (hasBothClasses && target.Threshold is null) tuned = sums.Evaluate(tuned, negatives, positives).TuneThreshold();

        double[] settings = hasBothClasses ? [tuned.Threshold ?? double.NaN, .. tuned.Shares] : [];
        double[] calibration = [];
        if (hasBothClasses && query.Noise is not null && sums.FitCalibration() is { } fitted)
        {
            tuned = ApplyCalibration(tuned, fitted, sums, negatives, positives);
            calibration = [fitted.Scale, fitted.Intercept, tuned.Threshold ?? double.NaN];
        }

        IEnumerable<float> edges = query.Noise is null ? query.Edges : MergeBins(sums, negatives, positives);
        CompactQuery score = query with { IsCalibration = false, Edges = [.. edges.Union([FindDecisionEdge(tuned)]).Order()] };
        return new(settings, calibration, score);

        double[] Estimate(bool areHits) => NoisyCounts.RemoveNegatives(NoisyCounts.KeepSignal(sums.ListCounts(areHits), sums.Deviation));
    }

    /// <inheritdoc cref="SiteScoring.Describe"/>
    public ModelDescription Describe(double[] settings) => pooled.Describe(settings);

    /// <summary>Adds the score that follows from the total of so many devices, unless it has no rows or drowns in noise.</summary>
    public TrainSummary AddTo(TrainSummary summary, double[] settings, CompactQuery query, long[] total, int devices)
    {
        Target calibrated = Describe(settings).ReadTarget();
        if (total is [] || CompactTotal.Of(query, total, devices).Score(calibrated) is not { } score) return summary;
        return summary.With(score) with { DecisionThreshold = calibrated.Threshold, TestRows = query.Noise is null ? score.Rows : null };
    }

    /// <summary>Warns of a class that an exact calibration shows in fewer rows than <c>min_count</c>.</summary>
    public void ReportRareClasses(CompactQuery query, long[] calibration)
    {
        var sums = CompactTotal.Of(query, calibration, devices: 1);
        IEnumerable<string> rare =
            from label in target.Labels.Index()
            let rows = sums.ListCounts(areHits: label.Index == query.Positive).Sum()
            where rows > 0 && rows < task.MinimumGroups
            select label.Item;
        pooled.ReportRareClasses([.. rare]);
    }

    /// <summary>Returns a site's answer without noise.</summary>
    /// <exception cref="FederatedException">The query lacks the privacy that the run has announced.</exception>
    public long[] Count(nn.Module<Tensor, Tensor> model, SiteRows rows, CompactQuery query)
    {
        if (query.Noise?.Scope != task.Privacy)
        {
            throw new FederatedException("the coordinator asks for a score with another kind of privacy than it has announced");
        }

        if (query.IsCalibration) return query.Sum(Predict(model, rows.Train, query), rows.Groups.Train);

        // Test rows without the group column may be one patient's, so they count as one group.
        ScoredRow[] scored = Predict(model, rows.Test, query);
        return query.Sum(scored, rows.Groups.Test ?? (rows.Groups.Train is null ? null : new int[scored.Length]));
    }

    /// <summary>Returns the settings that a private simulation's clients would find, at the cost of all of its score's budget.</summary>
    public double[] Simulate(
        nn.Module<Tensor, Tensor> model, SiteRows rows, IReadOnlyList<IReadOnlyList<int>> clients, DifferentialPrivacy privacy)
    {
        CompactQuery query = Begin(hasNoise: true) with { Noise = privacy.ScoreNoise };
        ScoredRow[] scored = Predict(model, rows.Train, query);
        var total = new long[query.Length];
        foreach (IReadOnlyList<int> client in clients)
        {
            int[]? groups = rows.Groups.Train is { } all ? [.. client.Select(row => all[row])] : null;
            TensorPrimitives.Add<long>(total, query.Sum(client.Select(row => scored[row]), groups), total);
        }

        query.Noise!.AddSimulated(total, clients.Count, privacy.Generator);
        CompactOutcome found = Calibrate(query, total, clients.Count);
        return [.. found.Settings, .. found.Calibration];
    }

    private static float[] SpreadEdges(int bins) =>
        [.. Enumerable.Range(1, bins - 1).Select(edge => (float)(EvenLogOdds * Math.Sinh(((2.0 * edge / bins) - 1) * Math.Asinh(Reach))))];

    /// <summary>Returns quantiles of an even mixture of both classes: as many as the rarer one can fill well above the noise.</summary>
    private static IEnumerable<float> MergeBins(CompactTotal sums, double[] negatives, double[] positives)
    {
        double[][] classes = Array.FindAll([negatives, positives], static counts => counts.Sum() > 0);
        if (classes is []) return SpreadEdges(FewestScoreBins);
        double filled = Math.Min(negatives.Sum(), positives.Sum()) / (DeviationsPerScoreBin * sums.Deviation);
        int bins = (int)Math.Clamp(filled, FewestScoreBins, NoisyBins);
        double[] shares = [.. negatives.Select((_, bin) => classes.Average(counts => counts[bin] / counts.Sum()))];
        float[] bounds = sums.ListBounds();
        return Enumerable.Range(1, bins - 1).Select(edge => FindQuantile((double)edge / bins));

        float FindQuantile(double share)
        {
            int bin = 0;
            while (share > shares[bin]) share -= shares[bin++];
            return float.Lerp(bounds[bin], bounds[bin + 1], (float)(share / shares[bin]));
        }
    }

    // The user's threshold is a probability. Any other is tuned again, because the default of one half now decides otherwise.
    private Target ApplyCalibration(Target tuned, LogOddsCalibration fitted, CompactTotal sums, double[] negatives, double[] positives)
    {
        Target calibrated = tuned with { Calibration = fitted, Threshold = target.Threshold };
        return target.Threshold is null ? sums.Evaluate(calibrated, negatives, positives).TuneThreshold() : calibrated;
    }

    private ScoredRow[] Predict(nn.Module<Tensor, Tensor> model, InMemoryDataset? rows, CompactQuery query)
    {
        if (rows is not { Count: > 0 }) return [];
        model.eval();
        var scored = new ScoredRow[rows.Count];
        var logits = new float[target.Width];
        pooled.Predict(model, rows, (row, prediction, truth) => scored[row] = Score(prediction, truth));
        return scored;

        ScoredRow Score(ReadOnlySpan<float> prediction, double truth)
        {
            if (!target.IsClassification) return query.Score([target.Standardize(prediction[0])], target.Standardize(truth));
            TensorPrimitives.Log(prediction, logits);
            return query.Score(logits, (float)truth);
        }
    }
}
