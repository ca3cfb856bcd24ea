using Skein.Data.Preprocessing.Encoders;
using Skein.Workloads.Models;
using Skein.Workloads.Tables;
using TorchSharp.Modules;

namespace Skein.Workloads.Anomalies;

/// <summary>
/// Maps raw rows [n, width] to their anomaly score and their loss: [n, 2]. It holds two densities of the normal rows. A Gaussian with a
/// full covariance finds broken relations between columns, and a mixture of diagonal Gaussians finds rows between clusters. The score is
/// the sum of both surprises for each column, which is about 1 for a typical row, plus a term for numbers that lie far outside their
/// range, or in a gap within it. That term is not averaged, so that many ordinary columns cannot hide one such number. Any
/// <see cref="UsualLevels"/> are subtracted first, and any <see cref="Neighbors"/> count as much as the two densities together.
/// </summary>
/// <remarks>
/// The mixture has eight Gaussians. Without a window, the model <c>density</c> also has a mixture of four for each number column.
/// </remarks>
internal sealed class AnomalyModel : DetectorModel
{
    private const int Clusters = 8, Levels = 4, ImputationSteps = 3;
    private const float ClusterNoise = 0.01f, LinearWithin = 3, FarWeight = 3, Largest = 1e30f, Farthest = 1e15f, Tiny = 1e-12f;

    // The surprise, in nats, of a number four standard deviations from its level.
    private const float OrdinarySurprise = 8;

    // Neighbours are far closer than a standard deviation, so they need a larger allowance for drift than the densities.
    private const float NeighborDrift = 100;

    private readonly AnomalyFeature[] features;
    private readonly int width;
    private readonly bool hasLogScales;
    private readonly Constant sources, centers, spreads, logScales, ids, blanks, lows, highs, reaches, shrinks, noises, clusterNoises;
    private readonly Constant leveled;
    private readonly UsualLevels? usual;
    private readonly Neighbors? neighbors;

    // The Gaussian is the Cholesky factor of its precision: each feature is regressed on the earlier ones.
    private readonly Parameter mean, slopes, precision, clusterMeans, clusterPrecisions, clusterWeights;
    private readonly Parameter levelMeans, levelPrecisions, levelWeights;

    // A trainer reads only the loss, but would compute the scores and their gradients too.
    private bool isForTrainer;

    /// <param name="preprocessor">Has raw numbers.</param>
    /// <param name="settings">The drift, and the sizes of the buffers.</param>
    public AnomalyModel(TablePreprocessor preprocessor, AnomalySettings settings)
        : base(nameof(AnomalyModel))
    {
        (features, IReadOnlyDictionary<string, float> drift) = (AnomalyFeatures.Of(preprocessor), settings.Drift);
        width = features.DistinctBy(static one => one.Source).Count();
        if (settings.Levels is { } counts) usual = new(preprocessor, counts);
        if (settings.StoredRows > 0) neighbors = new(settings.StoredRows, features.Length);
        sources = new(tensor(Array.ConvertAll(features, static one => (long)one.Source)));
        (centers, spreads) = (Each(static one => one.Center), Each(static one => one.Spread));
        logScales = Each(static one => one.LogScale ?? -1);
        hasLogScales = features.Any(static one => one.LogScale > 0);
        ids = Each(static one => one.Column is CategoryEncoder ? one.Index : -1);
        blanks = Each(static one => one.Column is BooleanEncoder ? 0 : float.MaxValue);
        reaches = Each(Reach);
        (lows, highs) = (Each(one => one.Range?.Low - Reach(one) ?? -Largest), Each(one => one.Range?.High + Reach(one) ?? Largest));

        // Drift is further noise. Shrinking the feature by it keeps all parameters near 1.
        shrinks = Each(one => 1 / MathF.Sqrt(1 + Variance(one)));
        noises = Each(one => (one.Noise + Variance(one)) / (1 + Variance(one)));
        clusterNoises = Each(one => (one.Noise + ClusterNoise + Variance(one)) / (1 + Variance(one)));

        // A sensor passes through the gaps between its levels, and so do the statistics of its windows.
        leveled = Each(one => one.Range is not null && preprocessor.Reading?.Window is null ? 1 : 0);

        long count = features.Length;
        (mean, slopes, precision) = (new(zeros(count)), new(zeros(count, count)), new(zeros(count)));
        (clusterMeans, clusterPrecisions, clusterWeights) =
            (new(randn(Clusters, count).mul_(0.3)), new(zeros(Clusters, count)), new(zeros(Clusters)));

        // Levels start narrow: a wide one that loses its rows stops learning, and would keep covering the gaps.
        float[] levels = [.. Enumerable.Range(0, Levels).SelectMany(level => features.Select(_ => (level - 1.5f) / 2))];
        (levelMeans, levelPrecisions, levelWeights) =
            (new(tensor(levels, [Levels, count])), new(zeros(Levels, count).add_(1.5)), new(zeros(Levels, count)));
        RegisterComponents();

        Constant Each(Func<AnomalyFeature, float> value) =>
            new(tensor(Array.ConvertAll(features, one => Math.Clamp(value(one), float.MinValue, float.MaxValue))));

        float Variance(AnomalyFeature one) => MathF.Pow(drift.GetValueOrDefault(one.Column.Name), 2);

        // A number is far once it exceeds its range by the range's width. The spread of a skewed amount is on another scale.
        float Reach(AnomalyFeature one) => one.Range is var (low, high)
            ? Math.Min(Largest, Math.Max(high - low, one.LogScale ?? one.Spread) * (1 + drift.GetValueOrDefault(one.Column.Name)))
            : 1;
    }

    // Adam moves every slope by about the learning rate, and a row's residual by their sum.
    private double SlopeScale => Math.Min(1, 4 / Math.Sqrt(features.Length));

    /// <summary>Returns the mean negative log-likelihood for each column, up to a constant that makes it positive.</summary>
    public static Tensor Loss(Tensor output, Tensor labels) => output.select(1, 1).mean();

    /// <summary>Returns the size of the densities, without any neighbours.</summary>
    public static NetworkSize SizeOf(double features)
    {
        // The backward pass keeps a few values of each feature for the standardizing and the Gaussian, and for every component.
        const int OwnValues = 10, ComponentValues = 3;
        return new(features * features, features * (OwnValues + (ComponentValues * Levels)));
    }

    public override Tensor forward(Tensor input) => Run(input, needsScores: !isForTrainer);

    public override Tensor Score(Tensor input) => Run(input, needsScores: true);

    /// <summary>Fills the buffers, which training does not change, from the levels and the raw rows to store.</summary>
    public void PrepareTraining(LevelFit? levels, float[][] stored)
    {
        using var scope = NewDisposeScope();
        isForTrainer = true;
        usual?.Load(levels!);
        if (neighbors is null) return;
        (_, Tensor x, Tensor present) = Standardize(tensor(stored.SelectMany(static row => row).ToArray()).reshape(stored.Length, -1));
        neighbors.Fit(x, present, noises.On(x) + (NeighborDrift * (1 - shrinks.On(x).square())));
    }

    /// <summary>Copies the parameters of a model that has the same columns, with fewer values in some categories.</summary>
    public void StartFrom(AnomalyModel initial)
    {
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        var places = features.Index().ToDictionary(static one => (one.Item.Column.Name, one.Item.Index), static one => (long)one.Index);
        Tensor kept = tensor(Array.ConvertAll(initial.features, one => places[(one.Column.Name, one.Index)]));
        mean.index_copy_(0, kept, initial.mean);
        precision.index_copy_(0, kept, initial.precision);
        Tensor rows = zeros(initial.features.Length, features.Length).index_copy_(1, kept, initial.slopes);
        slopes.index_copy_(0, kept, rows * (initial.SlopeScale / SlopeScale));
        clusterMeans.index_copy_(1, kept, initial.clusterMeans);
        clusterPrecisions.index_copy_(1, kept, initial.clusterPrecisions);
        clusterWeights.copy_(initial.clusterWeights);
        levelMeans.index_copy_(1, kept, initial.levelMeans);
        levelPrecisions.index_copy_(1, kept, initial.levelPrecisions);
        levelWeights.index_copy_(1, kept, initial.levelWeights);
    }

    protected override void Dispose(bool disposing)
    {
        Constant[] constants =
            [sources, centers, spreads, logScales, ids, blanks, lows, highs, reaches, shrinks, noises, clusterNoises, leveled];
        if (disposing) Array.ForEach(constants, static constant => constant.Dispose());
        base.Dispose(disposing);
    }

    /// <summary>Moves the missing residuals towards their most likely values, by preconditioned conjugate gradients.</summary>
    private static Tensor Impute(Tensor residuals, Tensor missing, Tensor factor)
    {
        using var noGradient = no_grad();
        Tensor whitened = nn.functional.linear(residuals, factor), diagonal = factor.square().sum(dim: 0);
        Tensor change = zeros_like(residuals), direction = change, before = ones_like(residuals.narrow(1, 0, 1));
        for (int step = 0; step < ImputationSteps; step++)
        {
            Tensor gradient = whitened.mm(factor) * missing, scaled = gradient / diagonal, size = Dot(gradient, scaled);
            direction = scaled + (direction * (size / (before + Tiny)));
            Tensor moved = nn.functional.linear(direction, factor), length = Dot(whitened, moved) / (Dot(moved, moved) + Tiny);
            (change, whitened, before) = (change - (length * direction), whitened - (length * moved), size);
        }

        return change;

        static Tensor Dot(Tensor left, Tensor right) => (left * right).sum(1, keepdim: true);
    }

    /// <summary>Returns the scores and the losses. The scores are zeros unless the caller <paramref name="needsScores"/>.</summary>
    private Tensor Run(Tensor input, bool needsScores)
    {
        using var scope = NewDisposeScope();
        (Tensor raw, Tensor x, Tensor present) = Standardize(input.to(float32));                                  // [n, d]
        (Tensor distance, Tensor gaussianLoss) = Gaussian(x, present);
        (Tensor surprise, Tensor mixtureLoss) = Mixture(x, present);
        (Tensor? excess, Tensor levelLoss) = ColumnMixtures(x, present * leveled.On(x), needsScores);
        Tensor loss = (gaussianLoss + mixtureLoss + levelLoss) / width;
        if (!needsScores) return stack([zeros_like(loss), loss], 1).MoveToOuterDisposeScope();

        Tensor beyond = (maximum(lows.On(raw) - raw, raw - highs.On(raw)).relu() / reaches.On(raw)).clamp(0, Farthest);
        Tensor score = (distance + surprise) / width;
        if (neighbors is not null) score = (score + neighbors.Score(x, present)) / 2;
        score += FarWeight * ((beyond + excess!).log1p() * present).sum(1);
        return stack([score, loss], 1).MoveToOuterDisposeScope();
    }

    // The tails are logarithmic, so that a few extreme training values do not widen the densities.
    private (Tensor Raw, Tensor Standardized, Tensor Present) Standardize(Tensor rows)
    {
        Tensor raw = rows.index_select(1, sources.On(rows)), isMissing = raw.isnan();
        raw = where(isMissing, zeros_like(raw), raw).clamp(-Largest, Largest);
        Tensor logScale = logScales.On(raw), id = ids.On(raw);
        Tensor scaled = hasLogScales ? where(logScale > 0, (raw / logScale).asinh(), raw) : raw;
        Tensor z = ((scaled - centers.On(raw)) / spreads.On(raw)).clamp(-Farthest, Farthest);
        if (usual?.Subtract(rows, z) is var (deviations, isUnknown))
        {
            (z, isMissing) = (deviations.clamp(-Farthest, Farthest), isMissing.logical_or(isUnknown));
        }

        Tensor x = where(id >= 0, raw.eq(id).to(float32), (z / LinearWithin).asinh() * LinearWithin) * shrinks.On(raw);
        return (raw, x, isMissing.logical_or(raw.eq(blanks.On(raw))).logical_not().to(float32));
    }

    /// <summary>Returns half of each row's squared Mahalanobis distance, and its loss.</summary>
    private (Tensor Distance, Tensor Loss) Gaussian(Tensor x, Tensor present)
    {
        Tensor logPrecision = precision.to(float32), noise = noises.On(x), residuals = (x - mean) * present;
        Tensor factor = ((slopes.to(float32).tril(-1) * SlopeScale) + eye(features.Length, device: x.device))
            * logPrecision.exp().unsqueeze(1);                                                                    // [d, d]
        // On a GPU, the host would have to wait to learn whether a value is missing.
        bool imputes = !(training || isForTrainer) || x.device_type == TorchSharp.DeviceType.CUDA || present.min().item<float>() == 0;
        if (imputes) residuals += Impute(residuals, 1 - present, factor);
        Tensor distance = nn.functional.linear(residuals, factor).square().sum(1) / 2;
        Tensor scales = ((factor.square().sum(dim: 0) * noise) - (2 * logPrecision) - noise.log()) / 2;

        // As in Student's t distribution, distant rows count less, so a few anomalies among the training rows do little harm.
        double cap = 2.0 * features.Length;
        return (distance, ((distance / cap).log1p() * cap) + (present * scales).sum(1));
    }

    /// <summary>Returns how much less likely each row is than one at the centers of the clusters, and its loss.</summary>
    private (Tensor Surprise, Tensor Loss) Mixture(Tensor x, Tensor present)
    {
        Tensor logPrecisions = 2 * clusterPrecisions.to(float32), precisions = logPrecisions.exp(), noise = clusterNoises.On(x);
        Tensor scales = ((precisions * noise) - logPrecisions - noise.log()) / 2;                                 // [k, d]
        Tensor peaks = clusterWeights.to(float32).log_softmax(0) - nn.functional.linear(present, scales);         // [n, k]
        Tensor distances = (((x.unsqueeze(1) - clusterMeans) * present.unsqueeze(1)).square() * precisions).sum(2) / 2;
        Tensor likelihood = (peaks - distances).logsumexp(1);
        return (peaks.logsumexp(1) - likelihood, -likelihood);
    }

    /// <summary>
    /// Gives each number a mixture of its own, whose components are its levels, since a few shared clusters cannot follow the gaps of many
    /// columns. Returns each number's surprise beyond an ordinary one if it lies between two levels, and each row's loss.
    /// </summary>
    private (Tensor? Excess, Tensor Loss) ColumnMixtures(Tensor x, Tensor present, bool needsExcess)
    {
        Tensor logPrecisions = 2 * levelPrecisions.to(float32), precisions = logPrecisions.exp(), noise = noises.On(x);
        Tensor peaks = levelWeights.to(float32).log_softmax(0) - (((precisions * noise) - logPrecisions - noise.log()) / 2);  // [k, d]
        Tensor offsets = x.unsqueeze(1) - levelMeans, likelihoods = (peaks - (offsets.square() * (precisions / 2))).logsumexp(1);
        Tensor loss = -(likelihoods * present).sum(1);
        if (!needsExcess) return (null, loss);

        // The tails of a skewed column are surprising too, and would raise the threshold.
        Tensor isBetween = (offsets.relu().sum(1) * offsets.neg().relu().sum(1)) > 0;                                         // [n, d]
        Tensor excess = (peaks.logsumexp(0) - likelihoods - OrdinarySurprise).relu() * isBetween.to(float32);
        return (excess * present, loss);
    }
}
