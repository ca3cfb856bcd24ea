using System.Globalization;
using System.Runtime.CompilerServices;
using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Watches a custom training loop's calls of <c>Strategy.Step</c> for mistakes that give a wrong model: unequal replicas, unequal batch
/// orders, and clipping before the all-reduce. It only warns, and reads tensors only in the first steps and at powers of two.
/// </summary>
internal sealed class CustomStepCheck(Strategy strategy)
{
    private const int FirstSteps = 8;

    private readonly ConditionalWeakTable<optim.Optimizer, RateHistory> rates = [];
    private readonly LocalClippingCheck clipping = new();
    private bool isNewlyAttached;
    private bool hasFoundClipping;

    // The hash of the parameters before the running step; null unless the ranks must compare it after the step.
    private ulong? parameterHash;

    /// <summary>The number of calls of the public <c>Step</c> that have returned.</summary>
    public long CompletedSteps { get; private set; }

    public BatchOrderCheck Batches { get; } = new(strategy);

    private bool SynchronizesEveryStep => strategy.WorldSize > 1 && strategy.Traits.StepsInLockstep;

    // A custom strategy may still be using its process group after a step.
    private bool ComparesAfterSteps => SynchronizesEveryStep && strategy.Traits.AllReducesLoss;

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
        if (isDue && !hasFoundClipping && SynchronizesEveryStep && strategy.IsMain) CheckClipping();
    }

    /// <summary>Compares the ranks after a step. Collective.</summary>
    public void AfterStep()
    {
        CompletedSteps++;
        Batches.EndStep();
        try
        {
            if (parameterHash is { } hash) CompareReplicas(hash);
            if (CompletedSteps <= BatchOrderCheck.LastStep && long.IsPow2(CompletedSteps) && ComparesAfterSteps) CompareBatches();
        }
        catch (SkeinException error) when (error is PeerLostException or CollectiveTimeoutException)
        {
            // This step has updated the model, and must count. The next collective reports the failure.
        }

        parameterHash = null;
    }

    /// <summary>Compares the batches that have not been compared between steps. Collective.</summary>
    public void OnComplete()
    {
        // Backup workers, servers and pushing peers need not end together.
        if (strategy is not GroupStrategy { JointRanks: > 1 }) return;
        bool hasCompared = ComparesAfterSteps && (CompletedSteps is 0 or >= BatchOrderCheck.LastStep || long.IsPow2(CompletedSteps));
        if (!hasCompared) CompareBatches();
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
        strategy.LoopCheck.Warn(
            "the ranks' parameters differed before the first step after Attach, so they do not train one model: load weights before "
            + "attaching the model or creating a DistributedLoop, or on every rank, and do not call optimizer.step() besides "
            + "strategy.Step");
    }

    private void CompareBatches()
    {
        if (!Batches.FindDifferentOrders()) return;
        strategy.LoopCheck.Warn(
            "the ranks pass different batches to PartOf, so an epoch repeats some samples and misses others; a shuffling DataLoader "
            + "ignores manual_seed: shuffle with a generator that has the same seed on every rank, or let DistributedLoop iterate the "
            + "loader");
    }

    private void CheckClipping()
    {
        if (DescribeClipping() is not (string finding, string argument)) return;
        hasFoundClipping = true;
        strategy.LoopCheck.Warn(
            $"{finding} before Step has synchronized them, so the update differs from one process's: remove that call and pass "
            + $"{argument} to Step, or clip through DistributedLoop");
    }

    /// <summary>Returns the evidence of local clipping, and the argument of <c>Step</c> to use instead; null if there is none.</summary>
    private (string Finding, string Argument)? DescribeClipping()
    {
        const string ByValue = nameof(nn.utils.clip_grad_value_);
        const string ByNorm = nameof(nn.utils.clip_grad_norm_);
        bool isFirst = CompletedSteps == 0;
        if (isFirst && LocalClippingCheck.IsCalledBeforeStep(ByValue)) return ($"the loop calls {ByValue} on the gradients", "maxValue");
        if (strategy.Layout.OptimizesPieces)
        {
            bool clips = isFirst && LocalClippingCheck.IsCalledBeforeStep(ByNorm);
            return clips ? ($"the loop calls {ByNorm} on the gradients", "maxNorm") : null;
        }

        if (clipping.FindNormLimit(strategy.Trained) is not { } limit) return null;
        string norm = limit.ToString(CultureInfo.InvariantCulture);
        return ($"the loop seems to clip each rank's gradients to the norm {norm}, as {ByNorm} does,", "maxNorm");
    }
}
