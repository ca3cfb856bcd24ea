using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Implements <c>Mean</c>, <c>Sum</c> and <c>Gather</c> of <see cref="DistributedLoop"/>, which combine the ranks' results. They
/// are called <em>reductions</em>, and describe the current batch or, after a <c>foreach</c> over <c>Batches</c>, that whole pass.
/// </summary>
/// <remarks>
/// The program may call these on only some ranks, so each call begins with a negotiation (<see cref="LoopNegotiator"/>):
/// <list type="number">
/// <item>The ranks all-gather their <em>proposals</em>, each of which names the rank's next operation, and select one operation.</item>
/// <item>The ranks that proposed it are its <em>participants</em>. Their proposals carry a value and a weight, so <c>Mean</c> and
/// <c>Sum</c> need no further collective.</item>
/// <item>The other ranks join the operation's collectives without data (<see cref="ShadowOperation"/>).</item>
/// </list>
/// The ranks cannot negotiate during the recovery from a lost rank, or after another rank's <c>break</c>. The rest of the iteration then
/// has no effect, and gets <em>estimates</em> from this rank's samples. If the recovery cannot repeat the code that got one, as for an
/// evaluation outside <c>Epochs</c>, the process starts again (<see cref="LoopRestart"/>).
/// </remarks>
internal sealed class LoopResults(LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery)
{
    // A program may run a few evaluations, such as of its validation and test data, before it gathers their rows.
    private const int MaxRecentPasses = 8;

    // The passes that the program may have collected rows over, latest first.
    private readonly List<LoopPass> recentPasses = [];

    // The pass that has just ended; null once the program has another batch.
    private LoopPass? completedPass;
    private long reductionsAtPassEnd;
    private bool isBatchWhole;

    public ResultChecks Checks { get; } = new(job, negotiator);

    public DiscardedDecisions Decisions { get; } = new(job, negotiator);

    /// <summary>The number of the program's calls of <c>Mean</c>, <c>Sum</c> and <c>Gather</c> so far.</summary>
    public long ReductionCount { get; private set; }

    /// <summary>The samples that the next reduction describes.</summary>
    public ReducedSamples Samples
    {
        get => new(completedPass, isBatchWhole);
        set => (completedPass, isBatchWhole) = value;
    }

    // The number of this rank's samples that a reduction describes.
    private double LocalSamples => completedPass?.LocalSamples ?? job.Position.BatchSizes?.Local ?? 1;

    private double WeightOfMean => completedPass?.AveragedSamples ?? LocalSamples;

    private double GlobalSamples => completedPass?.ExpectedSamples ?? job.Position.BatchSizes?.Global ?? job.Group.WorldSize;

    // Whether this rank has only had dummy samples, which must not count.
    private bool IsDummy => LocalSamples == 0 && completedPass?.Parts.Contains(LoopPass.Dummy) != false;

    // Whether this rank has had all samples, so that its value already is the result.
    private bool IsWhole => completedPass?.IsWhole ?? isBatchWhole;

    /// <summary>Records that the next reductions describe a new batch.</summary>
    /// <param name="isWhole">Whether this rank gets the whole batch.</param>
    public void BeginBatch(bool isWhole)
    {
        completedPass = null;
        isBatchWhole = isWhole;
    }

    /// <summary>Records that the next reductions describe an entire pass.</summary>
    public void EndPass(LoopPass pass)
    {
        bool followsUnreducedEvaluation = recentPasses is [{ HasTrained: false }, ..] && reductionsAtPassEnd == ReductionCount;
        if (pass.HasTrained || !followsUnreducedEvaluation) recentPasses.Clear();
        if (recentPasses.Count == MaxRecentPasses) recentPasses.RemoveAt(MaxRecentPasses - 1);
        recentPasses.Insert(0, pass);
        reductionsAtPassEnd = ReductionCount;
        completedPass = pass;
    }

    /// <summary>Returns the participants' mean, weighted by their samples.</summary>
    public double Mean(double value) => RecordMean(Reduce(value, WeightOfMean, isSum: false, hasGradient: false).Value);

    /// <summary>Returns the sum of the participants' values.</summary>
    public double Sum(double value) => Reduce(value, LocalSamples, isSum: true, hasGradient: false).Value;

    /// <summary>Like the mean or sum of numbers, but for a tensor of one element, to which the result's gradient flows back.</summary>
    /// <param name="value">This rank's tensor.</param>
    /// <param name="weight">The weight of a mean; null for this rank's samples.</param>
    /// <param name="isSum">Whether to add the values up.</param>
    public Tensor Reduce(Tensor value, double? weight, bool isSum)
    {
        using DisposeScope scope = NewDisposeScope();
        bool isInGraph = BeginTensorReduction(value);
        double number = value.ReadNumber();
        double samples = isSum ? LocalSamples : WeightOfMean;
        Reduction reduction = Reduce(number, IsDummy ? 0 : weight ?? samples, isSum, isInGraph);
        if (!isSum) RecordMean(reduction.Value);

        ScalarType integerResult = isSum ? int64 : float32;
        Tensor result = full([1], reduction.Value, value.is_floating_point() ? value.dtype : integerResult, value.device);
        Tensor local = value.reshape(1);
        if (!reduction.IsShared)
        {
            // The program's next lines may still run a backward pass.
            if (isInGraph) result += (local - local.detach()).nan_to_num(0, 0, 0);
        }
        else if (is_grad_enabled() && negotiator.Proposals.ToArray().Any(rank => negotiator.IsParticipant(rank) && rank.HasGradients))
        {
            // Even a gradient of 0 would become NaN on its way through the division by 0 that has made the value NaN.
            double factor = reduction.LocalFactor;
            bool getsGradient = isInGraph && (factor > 0 || double.IsFinite(number) || job.Gathers.IsModelCollective);
            result = job.Gathers.Connect(negotiator, local, result, getsGradient ? gradient => gradient * factor : null);
        }

        return result.reshape(value.shape).MoveToOuterDisposeScope();
    }

    /// <summary>Concatenates the participants' rows. A proposal carries the number of rows, and the bytes of one row.</summary>
    public Tensor Gather(Tensor rows, bool withGradient)
    {
        using DisposeScope scope = NewDisposeScope();
        if (!withGradient && DifferentiableCollectives.IsInGraph(rows)) job.Gathers.RecordCut();
        if (!withGradient) rows = rows.detach();
        BeginTensorReduction(rows);
        // The rows of a pass's dummies are dropped only later, because the rows may be those of an earlier pass.
        Tensor local = rows.narrow(0, 0, IsDummy && completedPass is null ? 0 : rows.shape[0]);
        var proposal = new LoopProposal(LoopOperation.Gather, Weight: local.shape[0], Value: UnevenRows.CountRowBytes(rows));
        Tensor? all = null;
        bool isGathered = TryRun(proposal, () => all = GatherRows(local));
        if (IsWhole) return rows.clone().MoveToOuterDisposeScope();
        return (isGathered ? all! : EstimateRows(rows)).MoveToOuterDisposeScope();
    }

    /// <summary>Takes part, without data, in a reduction that only other ranks have called. Collective.</summary>
    public void ShadowOperation(LoopProposal selected)
    {
        if (selected.Operation is not (LoopOperation.Reduce or LoopOperation.Gather)) return;
        Checks.ForgetEvaluation();
        Checks.CheckAbsentRanks(isAbsent: true);
        if (selected.Operation == LoopOperation.Gather)
        {
            using Tensor noRows = empty([0, (long)selected.Value], uint8);
            UnevenRows.Gather(negotiator.Group, noRows, ReadRowCounts()).Dispose();
        }

        if (job.Position.Current.Depth == 0 && selected.LogicalTime == job.Position.LogicalTime) job.Position.LogicalTime++;
    }

    // A program that reads Rank may average each rank's own value on purpose.
    private double RecordMean(double result)
    {
        if (job.Probe is null || job.Review.Findings.ReadsRank) return result;
        job.Probe.AddMean(result, isOfUnevenPass: completedPass?.Parts.Distinct().Count() > 1);
        return result;
    }

    /// <summary>Returns whether a tensor has a gradient. It then describes the current batch, even after an inner evaluation.</summary>
    private bool BeginTensorReduction(Tensor value)
    {
        bool isInGraph = DifferentiableCollectives.IsInGraph(value);
        if (isInGraph && completedPass is not null && job.Position.BatchSizes is not null) BeginBatch(isWhole: false);
        return isInGraph;
    }

    /// <summary>Computes a mean or a sum from the values and weights that the ranks' proposals carry. Collective.</summary>
    private Reduction Reduce(double value, double weight, bool isSum, bool hasGradient)
    {
        if (isSum) job.Extra.Local.CheckSummand(value, job.Generation.Strategy, job.Warn);
        bool counts = isSum ? !IsDummy : weight > 0;
        var proposal = new LoopProposal(LoopOperation.Reduce, Weight: weight, Value: counts ? value : 0) { HasGradients = hasGradient };
        bool isShared = TryRun(proposal, collective: null);
        if (IsWhole) return new(value, LocalFactor: 1, IsShared: false);
        if (!isShared)
        {
            double estimate = isSum ? value * GlobalSamples / Math.Max(1, LocalSamples) : value;
            return new(double.IsFinite(estimate) ? estimate : 0, LocalFactor: 1, IsShared: false);
        }

        if (completedPass is not null) Checks.CheckDummies(completedPass, isSum);
        double totalWeight = negotiator.SumWeights();
        double result = 0;
        foreach (LoopProposal rank in negotiator.Proposals)
        {
            if (negotiator.IsParticipant(rank)) result += isSum ? rank.Value : rank.Value * (rank.Weight / totalWeight);
        }

        if (isSum && totalWeight > 0 && (IsEvaluationSpoiled || MayLackTrainedSamples)) result *= GlobalSamples / totalWeight;
        double localFactor = isSum ? 1 : weight / totalWeight;
        return new(result, counts ? localFactor : 0, IsShared: true);
    }

    // Whether the ranks have changed during the evaluation that has just ended, or since then, outside all loops.
    private bool IsEvaluationSpoiled => job.Position.Current.Depth == 0
        && completedPass is { HasTrained: false, HasReduced: false, IsWhole: false, Generation: { } generation } pass
        && (job.IsRecovering || generation != job.Generation || pass.IsPartlyWhole);

    // Whether a sum over a training pass may lack a lost rank's samples, and count those of repeated steps twice. It is then scaled to the
    // samples of the pass, which changes nothing if no rank was lost. A registered sum would have been restored instead.
    private bool MayLackTrainedSamples =>
        job.IsElastic && job.Extra.Names.Count == 0 && negotiator.IsUnanimous && completedPass is { HasTrained: true, IsLeft: false };

    /// <summary>Negotiates a reduction, and runs its collective. Returns false if the call gets only an estimate. Collective.</summary>
    private bool TryRun(LoopProposal proposal, Action? collective)
    {
        ReductionCount++;
        Checks.ForgetEvaluation();
        LoopLevel level = job.Position.Current;
        // A recovery does not repeat code outside all loops, so a call there retries by itself.
        do
        {
            if (IsEvaluationSpoiled) RepeatEvaluation();
            recovery.EnsureAttached();
            try
            {
                if (!negotiator.CanNegotiate || !negotiator.Negotiate(proposal)) break;
                Checks.CheckAbsentRanks(isAbsent: false);
                collective?.Invoke();
                // Only proposals with the same logical time are combined. Iterations advance it, and outside loops each call does, so that
                // a restarted rank's first metric is not added to another rank's second metric.
                if (level.Depth == 0) job.Position.LogicalTime++;
                return true;
            }
            catch (SkeinException error)
            {
                job.HandleFailure(error);
                if (level.Depth == 0 && !IsEvaluationSpoiled) job.Warn("a rank was lost outside Epochs, so a metric misses its samples");
            }
        }
        while (level.Depth == 0);

        bool isEvaluation = level is { Kind: LoopKind.Batches, HasTrained: false } && (level.Index > 0 || job.Models.AreEvaluating);
        if (job.IsRecovering && level.Depth == 1 && isEvaluation && !IsWhole) RepeatEvaluation();
        Decisions.CaptureIfBreaking();
        return false;
    }

    // Without a checkpoint, a restart of all ranks would lose the trained model for the sake of a metric.
    private void RepeatEvaluation()
    {
        if (job.Checkpoints is not null) LoopRestart.Fail(job, "an evaluation outside Epochs lacks its samples");
        job.Warn("a rank was lost during an evaluation outside Epochs, so its metrics are estimates from the other ranks' samples: with "
            + "--run-dir and --checkpoint-every, the job would repeat the evaluation");
    }

    /// <summary>Gathers the rows in the data's order, with their gradient if they have one. Collective.</summary>
    private Tensor GatherRows(Tensor local)
    {
        long[] counts = ReadRowCounts();
        Tensor all = UnevenRows.Gather(negotiator.Group, local, counts);
        if (DifferentiableCollectives.IsInGraph(local))
        {
            int rank = job.Group.Rank;
            all = job.Gathers.Connect(negotiator, local, all, gradient => gradient.narrow(0, counts[..rank].Sum(), counts[rank]));
        }

        bool isOfBatch = completedPass is null && job.Position.BatchSizes is not null;
        if (isOfBatch || !negotiator.IsUnanimous || job.Group.WorldSize == 1) return all;
        return FindDataOrder(counts) is { } order ? all.index_select(0, tensor(order, device: all.device)) : all;
    }

    /// <summary>Returns the indices of the gathered rows in the order of their pass; null if they fit no pass. Collective.</summary>
    private long[]? FindDataOrder(long[] counts)
    {
        int[][] local = [.. recentPasses.Select(static pass => pass.Parts.ToArray())];
        int[][][] ranks = negotiator.Group.GatherObjects(local);
        int common = ranks.Min(static passes => passes.Length);
        int[][][] candidates = [.. Enumerable.Range(0, common).Select(pass => Array.ConvertAll(ranks, passes => passes[pass]))];
        long[]? order = PassOrder.Find(counts, candidates);
        // Equal counts are rather values that describe each rank than rows that describe samples.
        if (order is null && completedPass?.Parts.Count > 1 && counts.Distinct().Count() > 1)
        {
            job.Inform("the rows that Gather got after a loop over Batches are not the same number for each sample, so they are in rank "
                + "order: for the data's order, call Gather for each batch");
        }

        return order;
    }

    private long[] ReadRowCounts()
    {
        LoopProposal[] all = negotiator.Proposals.ToArray();
        if (Array.Exists(all, proposal => negotiator.IsParticipant(proposal) && proposal.Value != negotiator.Selected.Value))
        {
            negotiator.Fail("the ranks gather rows of different sizes: pad them to the same shape");
        }

        return Array.ConvertAll(all, proposal => negotiator.IsParticipant(proposal) ? (long)proposal.Weight : 0);
    }

    // Repeats this rank's rows, because the program's next lines may expect those of all samples.
    private Tensor EstimateRows(Tensor rows)
    {
        long count = rows.shape[0];
        if (count == 0) return rows.clone();
        long expected = (long)Math.Round(count * GlobalSamples / Math.Max(1, LocalSamples));
        return rows.index_select(0, arange(Math.Max(count, expected), int64, rows.device).remainder(count));
    }

    /// <summary>The outcome of a mean or a sum.</summary>
    /// <param name="Value">The result.</param>
    /// <param name="LocalFactor">The factor of this rank's value in it.</param>
    /// <param name="IsShared">Whether the ranks have combined it, instead of this rank alone.</param>
    private readonly record struct Reduction(double Value, double LocalFactor, bool IsShared);
}

/// <summary>The samples that a reduction describes: those of a pass that has ended, or else those of the current batch.</summary>
/// <param name="Pass">The pass; or null.</param>
/// <param name="IsBatchWhole">Whether this rank has the whole batch.</param>
internal readonly record struct ReducedSamples(LoopPass? Pass, bool IsBatchWhole);
