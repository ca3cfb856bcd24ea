using System.Globalization;
using System.Runtime.CompilerServices;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.LoopChecks;

/// <summary>
/// Finds mistakes in a custom training loop that would silently give a wrong model. It throws an <see cref="InvalidOperationException"/>
/// where it has proof, and otherwise warns. <c>Strategy.Step</c> calls <see cref="BeforeStep"/> and <see cref="AfterStep"/>. To stay cheap,
/// each check runs only in a few steps:
/// <list type="bullet">
/// <item>Unequal parameters on the ranks: in the first step after the model is attached.</item>
/// <item>Gradient clipping before the all-reduce: in the first eight steps, and then at powers of two.</item>
/// <item>Batches in different orders (<see cref="BatchOrderCheck"/>): at powers of two up to step 256, and when the loop completes.</item>
/// </list>
/// </summary>
internal sealed class CustomStepCheck(Strategy strategy)
{
    private const int FirstSteps = 8;
    private const string ByValue = nameof(nn.utils.clip_grad_value_);
    private const string ByNorm = nameof(nn.utils.clip_grad_norm_);

    private const string DifferentOrders = "different batches to PartOf, so an epoch repeats some samples and misses others; a shuffling "
        + "DataLoader ignores manual_seed: shuffle with a generator that has the same seed on every rank, as in "
        + "randperm(count, generator: shuffling), or let DistributedLoop iterate the loader";

    private readonly ConditionalWeakTable<optim.Optimizer, RateHistory> rates = [];
    private readonly LocalClippingCheck clipping = new();
    private bool isNewlyAttached;
    private bool callsClipByValue;
    private Evidence ofDifferentOrders;

    // The hash of the parameters before the running step; null unless the ranks must compare it after the step.
    private ulong? parameterHash;

    /// <summary>The number of calls of the public <c>Step</c> that have returned.</summary>
    public long CompletedSteps { get; private set; }

    public BatchOrderCheck Batches { get; } = new(strategy);

    private bool SynchronizesEveryStep => strategy.WorldSize > 1 && strategy.Traits.StepsInLockstep;

    // Whether a collective is safe right after a step. It is not with a user's strategy, which may still be using its process group.
    private bool ComparesAfterSteps => SynchronizesEveryStep && strategy.Traits.AllReducesLoss;

    /// <summary>
    /// Returns the record of an optimizer's learning rates, with which checkpoints detect a schedule that restarts on a resume.
    /// </summary>
    public RateHistory RatesOf(optim.Optimizer optimizer) => rates.GetOrCreateValue(optimizer);

    public void OnAttach() => isNewlyAttached = true;

    /// <summary>Inspects this rank alone, because the backward pass may still be using the process group.</summary>
    public void BeforeStep(nn.Module model, optim.Optimizer optimizer)
    {
        RatesOf(optimizer).OnStep(optimizer);
        if (isNewlyAttached) parameterHash = HashReplica(model);
        isNewlyAttached = false;
        long step = CompletedSteps + 1;
        bool isDue = step <= FirstSteps || long.IsPow2(step);
        if (isDue && SynchronizesEveryStep && strategy.IsMain) CheckClipping();
    }

    /// <summary>Compares the ranks after a step. Collective.</summary>
    public void AfterStep()
    {
        CompletedSteps++;
        Batches.EndStep();
        try
        {
            if (parameterHash is { } hash) CompareReplicas(hash);
            bool isDue = CompletedSteps <= BatchOrderCheck.LastStep && long.IsPow2(CompletedSteps);
            if (isDue && ComparesAfterSteps) CompareBatches(isLast: CompletedSteps == BatchOrderCheck.LastStep);
        }
        catch (SkeinException error) when (error is PeerLostException or CollectiveTimeoutException)
        {
            // This step has updated the model, and must count. The next collective reports the failure.
        }

        parameterHash = null;
    }

    /// <summary>
    /// Compares the batch orders when the loop completes, unless <see cref="AfterStep"/> has already covered all recorded steps.
    /// Collective.
    /// </summary>
    public void OnComplete()
    {
        // The ranks of backup workers, parameter servers and push gossip need not end together, so they cannot run a collective here.
        if (strategy is not GroupStrategy { JointRanks: > 1 }) return;
        bool hasCompared = ComparesAfterSteps && (CompletedSteps is 0 or >= BatchOrderCheck.LastStep || long.IsPow2(CompletedSteps));
        if (!hasCompared) CompareBatches(isLast: true);
        else WarnOfLikelyOrders();
    }

    private ulong? HashReplica(nn.Module model)
    {
        bool areReplicas = strategy.Traits.HasReplicas || strategy.Traits.KeepsParametersGathered;
        if (!ComparesAfterSteps || !areReplicas) return null;
        return model.parameters().Where(static parameter => !parameter.IsInvalid)
            .Aggregate(0UL, static (seed, parameter) => Replicas.Hash(parameter, seed));
    }

    private void CompareReplicas(ulong hash)
    {
        if (strategy.LoopCheck.IsEqualOnAllRanks(hash)) return;
        throw new InvalidOperationException(
            "the ranks' parameters differed before the first step after Attach, so they do not train one model: load weights before "
            + "attaching the model or creating a DistributedLoop, or on every rank, and do not call optimizer.step() besides "
            + "strategy.Step");
    }

    private void CompareBatches(bool isLast)
    {
        ofDifferentOrders = Batches.Compare();
        if (ofDifferentOrders == Evidence.Certain) throw new InvalidOperationException($"the ranks pass {DifferentOrders}");
        // Until the last comparison, more batches may still bring the proof.
        if (isLast) WarnOfLikelyOrders();
    }

    private void WarnOfLikelyOrders()
    {
        if (ofDifferentOrders == Evidence.Likely) strategy.LoopCheck.Warn($"the ranks seem to pass {DifferentOrders}");
        ofDifferentOrders = Evidence.None;
    }

    /// <summary>
    /// Refuses gradients that show local clipping. A call in the loop's code proves nothing by itself, because it may only measure the
    /// norm, or never reach its limit.
    /// </summary>
    private void CheckClipping()
    {
        bool isFirst = CompletedSteps == 0;
        if (isFirst) callsClipByValue = LocalClippingCheck.IsCalledBeforeStep(ByValue);
        bool hasWholeGradients = !strategy.Layout.OptimizesPieces;
        if (hasWholeGradients && callsClipByValue && LocalClippingCheck.FindValueLimit(strategy.Trained) is { } value)
        {
            throw new InvalidOperationException(DescribeClipping($"clips each rank's gradients with {ByValue}", "maxValue", value));
        }

        if (hasWholeGradients && clipping.FindNormLimit(strategy.Trained) is { } norm)
        {
            throw new InvalidOperationException(DescribeClipping($"clips each rank's gradients, as {ByNorm} does,", "maxNorm", norm));
        }

        if (!isFirst) return;
        if (callsClipByValue)
        {
            strategy.LoopCheck.Warn(DescribeClipping($"calls {ByValue} on the gradients", "maxValue"));
        }
        else if (!hasWholeGradients && LocalClippingCheck.IsCalledBeforeStep(ByNorm))
        {
            strategy.LoopCheck.Warn(DescribeClipping($"calls {ByNorm} on the gradients", "maxNorm"));
        }
    }

    private static string DescribeClipping(string finding, string argument, double? limit = null) =>
        $"the loop {finding} before Step has synchronized them, so the update differs from one process's: remove that call and write "
        + $"strategy.Step(optimizer, {argument}: {limit?.ToString(CultureInfo.InvariantCulture) ?? "limit"}), or use DistributedLoop";
}
