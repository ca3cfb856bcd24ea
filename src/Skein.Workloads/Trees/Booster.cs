using System.Globalization;
using Skein.Workloads.Trees.Federated;

namespace Skein.Workloads.Trees;

/// <summary>What all ranks' boosters are made from.</summary>
/// <param name="Model">The model with the trees to continue from, if any.</param>
/// <param name="Training">The rows to fit.</param>
/// <param name="Stopping">The rows whose loss stops the training; null for none.</param>
/// <param name="Settings">The options.</param>
internal sealed record BoosterPlan(TreeModel Model, TreeRows Training, TreeRows? Stopping, TreeSettings Settings)
{
    /// <summary>The number of threads of one booster.</summary>
    public int Threads { get; init; } = 1;

    /// <summary>The workers that share the rows.</summary>
    public ReadingGroup Peers { get; init; } = ReadingGroup.Alone;

    /// <summary>The federation of which these rows are one site's; null for none.</summary>
    public SiteSums? Sites { get; init; }

    /// <summary>Keeps the bins for an elastic job's next generation; null for any other fit.</summary>
    public KeptBins? Bins { get; init; }

    /// <summary>Returns LightGBM's parameter string. Its first value of a parameter wins.</summary>
    /// <remarks>LightGBM allocates a histogram for each of <c>num_leaves</c>, also for those that <c>max_depth</c> rules out.</remarks>
    public string Parameters(string first = "") => $"{first} num_leaves={Settings.Leaves} num_threads={Threads} verbosity=-1 "
        + string.Join(' ', Settings.Parameters(Model, Training.PooledCount).Select(static one => $"{one.Key}={one.Value}"));
}

/// <summary>The result of one round of boosting; the same on all ranks.</summary>
/// <param name="Text">The round's trees; null if no split was found.</param>
/// <param name="Loss">The mean training loss after it.</param>
/// <param name="StoppingLoss">The mean loss of the stopping rows; null if there are none.</param>
internal sealed record BoostingRound(TreeText? Text, double Loss, double? StoppingLoss)
{
    /// <summary>The value that early stopping minimizes: the error by the target's metric, or else the loss.</summary>
    public double? StoppingError { get => field ?? StoppingLoss; init; }
}

/// <summary>One rank's LightGBM booster, with its share of the rows as bins. All ranks make the same calls.</summary>
/// <remarks>It has no rows until <see cref="Load"/> is called.</remarks>
internal sealed unsafe class Booster(BoosterPlan plan, TreeNetwork network) : IDisposable
{
    public const int MaxRowWiseFeatures = 32;

    private readonly bool isNew = plan.Model.Rounds == 0;
    private readonly Share training = new(), stopping = new();
    private TreeLoss? loss;
    private GuardedGrower? guarded;
    private double[]? firstScores;
    private OutputSample? sample;
    private float[] gradients = [], hessians = [];
    private nint handle;
    private int rounds, roundsOfHandle;
    private int? loneWorkerRows;

    public TreeNetwork Network => network;

    private Target Target => plan.Model.Target;

    // GuardedGrower has its own boosters, but they do not measure the loss of LightGBM's objectives.
    private bool NeedsHandle => guarded is null || loss is null;

    // Row-wise histograms are about a tenth faster, and have the same bits if the gradients lie on a grid. They need a second copy of the
    // bins, which is small beside a narrow table's other bytes for each row.
    private bool PrefersRowWise => loss is not null && !plan.Settings.ChoosesLayout && plan.Model.Features.Count <= MaxRowWiseFeatures;

    /// <summary>Streams this rank's rows into the bins of <see cref="TreeBins"/>, and starts LightGBM's booster.</summary>
    public void Load(nint bins) => network.Run(() =>
    {
        Read(training, plan.Training, bins);
        if (plan.Stopping is not null) Read(stopping, plan.Stopping, bins);
        CheckLabels();
        SetWeights(training, null);
        if (plan.Stopping is { } held) SetWeights(stopping, held.TakesClassWeights ? plan.Settings.PositiveWeight(Imbalance) : null);
        ChooseLoss();
        if (plan.Sites is { IsGuarded: true } && plan.Settings.RandomOption is null) guarded = new(plan, network, training.Dataset);
        guarded?.Load();
        Start();
        if (loss is not null) (gradients, hessians) = (new float[training.Scores.Length], new float[training.Scores.Length]);
        return loss?.Measure(training.Labels, training.Scores, gradients, hessians, training.Weights);
    });

    /// <summary>Grows one tree for each score.</summary>
    public BoostingRound Grow() => network.Run(() =>
    {
        // Even without a split, the first round carries the first scores.
        bool isFirst = isNew && rounds == 0;
        rounds++;
        TreeText? text = guarded is null ? GrowAtOnce(isFirst) : GrowGuarded(guarded, isFirst);
        Span<double> sums = [Measure(training, 0), Measure(stopping, 1)];
        network.Sum(sums);
        if (text is not null) text = text with { Trees = [.. text.Trees.Select(RemoveLocalCount)] };
        if (isFirst && firstScores is not null)
        {
            text = text! with { Trees = [.. text!.Trees.Zip(firstScores, static (tree, first) => tree.WithValues(x => x + first))] };
        }

        double? stoppingLoss = stopping.Total == 0 ? null : sums[1] / (stopping.Total ?? plan.Stopping?.PooledCount);
        return new BoostingRound(text, sums[0] / (training.Total ?? plan.Training.PooledCount), stoppingLoss)
        {
            StoppingError = stoppingLoss is null || Target.Metric is null ? null : MeasureMetric(),
        };
    });

    public void Dispose()
    {
        guarded?.Dispose();
        _ = (LightGbm.FreeBooster(handle), LightGbm.FreeDataset(training.Dataset), LightGbm.FreeDataset(stopping.Dataset));
        handle = training.Dataset = stopping.Dataset = 0;
    }

    // Creates LightGBM's booster, which begins at the shares' scores.
    private void Start(string first = "")
    {
        SetScores(training);
        SetScores(stopping);
        if (!NeedsHandle) return;
        _ = LightGbm.FreeBooster(handle);
        (handle, roundsOfHandle) = (0, 0);
        string objective = loss is null ? "is_provide_training_metric=true" : "objective=custom metric=none";
        string layout = PrefersRowWise ? "force_col_wise=false force_row_wise=true" : "";
        string parameters = plan.Parameters($"{first} {objective} {layout} {network.Parameters}");
        network.Federation?.Repeat(guarded?.StartSums);
        network.Check(LightGbm.CreateBooster(training.Dataset, parameters, out handle));
        network.Federation?.Repeat(null);
        if (stopping.Dataset != 0) network.Check(LightGbm.AddValidation(handle, stopping.Dataset));
    }

    private TreeText? GrowAtOnce(bool isFirst)
    {
        int foundNoSplit;
        if (loss is null) network.Check(LightGbm.Update(handle, out foundNoSplit));
        else network.Check(LightGbm.Update(handle, gradients, hessians, out foundNoSplit));
        if (foundNoSplit != 0 && !isFirst) return null;
        var text = TreeText.Parse(LightGbm.TextOf(handle, roundsOfHandle++));
        return plan.Training.Groups is null ? text : text with { Trees = Prune(text.Trees) };
    }

    private TreeText? GrowGuarded(GuardedGrower grower, bool isFirst)
    {
        TreeText text = loss is null
            ? grower.GrowByObjective(training.Labels, training.Weights, training.Scores)
            : grower.Grow(gradients, hessians);
        if (text.Trees.All(static tree => tree.Splits.Count == 0) && !isFirst) return null;
        Tree[] kept = plan.Training.Groups is null ? [.. text.Trees] : LeafGroups.Enforce(text.Trees, plan, network);
        AddScores(training, plan.Training, kept);
        if (plan.Stopping is { } held) AddScores(stopping, held, kept);

        // After pruning, the sites that grow at once start another booster, and so send its sums again.
        if (!kept.SequenceEqual(text.Trees)) grower.StartSums.Clear();
        if (NeedsHandle) Start();
        return text with { Trees = kept };
    }

    // LightGBM writes the number of this rank's rows into a tree without splits, so the ranks' models would differ. Workers write the
    // number of a lone worker's first booster instead, which gives them its checksum.
    private Tree RemoveLocalCount(Tree tree)
    {
        if (tree.Splits.Count > 0) return tree;
        if (plan.Sites is not null) return Tree.Constant(tree.Leaves[0]);
        if (network.Size == 1) return tree;
        loneWorkerRows ??= plan.Training.StretchesOf(rank: 0, ranks: 2).Count();
        return tree.WithLeafCounts(loneWorkerRows.Value);
    }

    // LightGBM has already added the unpruned trees to its scores, and cannot replace them. So another booster continues.
    private Tree[] Prune(IReadOnlyList<Tree> grown)
    {
        Tree[] kept = LeafGroups.Enforce(grown, plan, network);
        bool isPruned = !kept.SequenceEqual(grown);
        // Measure keeps the shares' scores up to date only for Skein's own losses.
        if (isPruned || loss is null) AddScores(training, plan.Training, kept);
        if ((isPruned || loss is null) && plan.Stopping is { } held) AddScores(stopping, held, kept);
        if (!isPruned) return kept;

        // With the same seed, every such booster would draw the same rows and features.
        string seed = plan.Settings.Parameters(plan.Model, plan.Training.PooledCount)["seed"];
        Start($"seed={(long.Parse(seed, CultureInfo.InvariantCulture) + rounds) & int.MaxValue}");
        return kept;
    }

    private void AddScores(Share share, TreeRows rows, Tree[] trees)
    {
        int done = 0, maxSplits = trees.Max(static tree => tree.Splits.Count);
        foreach ((ReadOnlyMemory<float> features, _) in rows.Read(rows.ShareOf(network.Rank, network.Size), plan.Model))
        {
            plan.Model.AddScores(trees, maxSplits, features.Span, share.Scores.AsSpan(done), share.Labels.Length);
            done += features.Length / plan.Model.Features.Count;
        }
    }

    private void Read(Share share, TreeRows rows, nint bins)
    {
        // LightGBM needs rows on every rank. Its own objectives and its sampling also take each rank's rows for typical ones.
        bool isDealt = share == training && rows.Data.RowPartition is not null && !(rows.IsBalanced && plan.Settings.IsInvariant);
        IEnumerable<long> own = isDealt ? rows.StretchesOf(network.Rank, network.Size) : rows.ShareOf(network.Rank, network.Size);
        (TreeModel model, int count, int done) = (plan.Model, own.Count(), 0);
        if (count == 0) return;
        (share.Labels, share.Scores) = (new float[count], new double[checked(count * model.Scores)]);
        (share.Weights, int stride) = Target.IsWeighted ? (new float[count], 2) : (null, 1);
        LightGbm.Check(LightGbm.CreateDataset(bins, count, out share.Dataset));
        foreach ((ReadOnlyMemory<float> features, float[] labels) in isDealt ? rows.Deal(plan.Peers, model) : rows.Read(own, model))
        {
            int added = labels.Length / stride;
            LightGbm.Check(LightGbm.PushRows(share.Dataset, features.Span, LightGbm.Float32, added, model.Features.Count, done));
            if (!isNew) model.AddScores(features.Span, share.Scores.AsSpan(done), count);
            for (int at = 0; at < labels.Length; at += stride, done++)
            {
                share.Labels[done] = labels[at];
                share.Weights?[done] = labels[at + 1];
            }
        }

        fixed (float* labels = share.Labels) LightGbm.Check(LightGbm.SetField(share.Dataset, "label", labels, count, LightGbm.Float32));
    }

    private double Imbalance()
    {
        Span<double> rows = [training.Labels.AsSpan().Count(0f), training.Labels.AsSpan().Count(1f)];
        network.Sum(rows);
        return rows[0] / rows[1];
    }

    // LightGBM applies class weights to its objective, but not to its metric, which would then rise from the first round on.
    private void SetWeights(Share share, double? ofPositive)
    {
        share.Weight = share.Labels.Length;
        if (!Target.IsWeighted && ofPositive is null) return;
        float factor = (float)(ofPositive ?? 1);
        float[] weights = [.. share.Labels.Select((label, row) => (share.Weights?[row] ?? 1) * (label == 1 ? factor : 1))];
        Span<double> total = [share.Weight = weights.Sum(static weight => (double)weight)];
        network.Sum(total);
        share.Total = total[0];
        if (share.Dataset == 0 || !plan.Settings.UsesOwnObjective) return;
        fixed (float* first = weights) LightGbm.Check(LightGbm.SetField(share.Dataset, "weight", first, weights.Length, LightGbm.Float32));
    }

    private double MeasureMetric()
    {
        Array.Clear((sample ??= new(Target, plan.Stopping!.Count)).Values);
        if (loss is null && stopping.Dataset != 0) LightGbm.Check(LightGbm.GetScores(handle, 1, out _, stopping.Scores));
        (var outputs, int positive, int scores) = (new float[Target.Width], Target.PositiveClass, plan.Model.Scores);
        bool isBinary = outputs.Length == 2, hasProbabilities = loss is null && Target.IsClassification;
        foreach ((int row, long position) in plan.Stopping!.ShareOf(network.Rank, network.Size).Index())
        {
            for (int k = 0; k < scores; k++)
            {
                double score = stopping.Scores[(k * stopping.Labels.Length) + row];
                // LightGBM converts the scores of its own objectives.
                if (hasProbabilities) score = Math.Log(Math.Clamp(isBinary ? score / (1 - score) : score, 1e-30, 1e30));
                outputs[isBinary ? positive : k] = (float)score;
            }

            float label = stopping.Labels[row];
            sample.Set(position, outputs, isBinary && positive == 0 ? 1 - label : label, stopping.Weights?[row] ?? 1);
        }

        network.Sum(sample.Values);
        return sample.Error();
    }

    // LightGBM would fail on some of the ranks only, and name neither the column nor a remedy.
    private void CheckLabels()
    {
        (string objective, string target) = (plan.Settings.ObjectiveOf(plan.Model.Target), plan.Model.Target.Name);
        if (!TreeSettings.IsExponential(objective)) return;
        bool takesZero = !TreeSettings.Refuses(objective, 0);
        int invalid = training.Labels.Concat(stopping.Labels).Count(label => TreeSettings.Refuses(objective, label));
        Span<double> sums = [invalid, training.Labels.Any(static label => label > 0) ? 0 : 1];
        network.Sum(sums);
        string? problem = sums[0] > 0
            ? $"'{target}' has {Plural.Count((long)sums[0], "value")} {(takesZero ? "below 0" : "of 0 or less")}: remove their rows"
            : sums[1] > 0 && plan.Sites is not null ? $"'{target}' is 0 in all or nearly all rows of a site: leave that site out"
            : sums[1] > 0 ? $"'{target}' is 0 in all rows of {sums[1]} of the {Plural.Count(network.Size, "worker")}: "
                + "use fewer workers or more rows"
            : null;
        if (problem is not null) throw new InvalidDataException($"{problem}, or train without --tree-option objective={objective}");
    }

    private void ChooseLoss()
    {
        // LightGBM's own objectives choose their first scores by the mean over the ranks, which does not suit unequal sites.
        if (plan.Settings.UsesOwnObjective && plan.Sites is null) return;
        var usual = new TreeLoss(training.Labels, plan.Model.Target.Labels.Count, network, plan.Threads, training.Weights);
        bool isExponential = TreeSettings.IsExponential(plan.Settings.ObjectiveOf(plan.Model.Target));
        firstScores = isExponential ? [Math.Log(usual.FirstScores[0])] : usual.FirstScores;
        loss = plan.Settings.UsesOwnObjective ? null : usual;
        network.Federation?.GradientUnit = loss?.Grid;
    }

    private void SetScores(Share share)
    {
        if (share.Dataset == 0 || (isNew && firstScores is null)) return;
        int count = share.Labels.Length;
        for (int k = 0; isNew && rounds == 0 && k < plan.Model.Scores; k++) share.Scores.AsSpan(k * count, count).Fill(firstScores![k]);
        if (!NeedsHandle) return;
        fixed (double* scores = share.Scores)
        {
            LightGbm.Check(LightGbm.SetField(share.Dataset, "init_score", scores, share.Scores.Length, LightGbm.Float64));
        }
    }

    // Returns the sum of a share's losses. For the training rows, it also prepares the next round's gradients.
    private double Measure(Share share, int dataset)
    {
        if (share.Dataset == 0) return 0;
        if (loss is null)
        {
            LightGbm.Check(LightGbm.GetMetric(handle, dataset, out _, out double mean));
            return share.Weight > 0 ? mean * share.Weight : 0;
        }

        if (NeedsHandle) LightGbm.Check(LightGbm.GetScores(handle, dataset, out _, share.Scores));
        return loss.Measure(share.Labels, share.Scores, share == training ? gradients : null, hessians, share.Weights);
    }

    /// <summary>This rank's rows of one split.</summary>
    private sealed class Share
    {
        public nint Dataset;
        public float[] Labels = [];
        public double[] Scores = [];
        public float[]? Weights;

        // The weight in the loss of these rows, and that of all ranks' rows unless it is their number.
        public double Weight;
        public double? Total;
    }
}
