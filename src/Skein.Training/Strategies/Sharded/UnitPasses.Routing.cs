using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <content>
/// Handles ranks that may call different sharding units (groups of parameters that ZeRO all-gathers together), so that their collectives
/// would not match. That happens inside a <em>router</em>: a module whose own code chooses the units to run, such as a mixture of experts.
/// The ranks then negotiate the order of their collectives through the <see cref="UnitArbiter"/>. A rank that leaves a router waits there,
/// and joins the collectives of the ranks that are still inside.
/// </content>
internal sealed partial class UnitPasses
{
    private readonly UnitArbiter arbiter;

    // Whether the ranks may call different units, so that the arbiter orders all collectives.
    private bool arbitrates;

    // Whether the program called the latest unit itself, instead of through the model.
    private bool isCalledDirectly;

    // Whether the model's forward is running. Tracked only if that forward is what keeps the units in order; otherwise null.
    private bool? isInModel;

    /// <summary>Whether an outer strategy, such as a pipeline, calls the model's layers itself, in order.</summary>
    public bool IsNested { get; init; }

    // Whether a forward pass all-gathers any unit. False in stage 2, and inside GatherParameters, which pins the units so that they stay
    // unsharded and a rank may run the model alone.
    private bool ForwardIsCollective => Array.Exists(states, static state => state.Unit is { FreesParameters: true, IsPinned: false });

    /// <summary>Turns the arbiter on if the model has routers, and hooks the points at which the ranks must wait for each other.</summary>
    private void HookRouters(nn.Module model)
    {
        nn.Module[] routers = [.. CallOrder.FindRouters(model, uses.Select(static use => use.Module).ToHashSet())];
        arbitrates = routers.Length > 0;
        if (!arbitrates)
        {
            // The model calls its units in order, but the program could still bypass it; see DetectDirectCall.
            if (!ModuleCalls.CanBeHooked(model) || uses.All(use => use.Module == model)) return;
            isInModel = false;
            unhook += ModuleCalls.Observe(model, () => isInModel = true, () => isInModel = false);
            return;
        }

        foreach (nn.Module router in routers.Where(ModuleCalls.CanBeHooked))
        {
            unhook += new UnitHooks
            {
                ForwardBegins = () => CountPass(isForward: true),
                ForwardEnds = (_, _) => NegotiateInForward(SyncPoint.PassEnd),
                BackwardBegins = () => CountPass(isForward: false),
                BackwardEnds = () => NegotiateInBackward(SyncPoint.PassEnd),
            }.Register(router);
        }

        // SyncBatchNorm's collectives would collide with the negotiation of a rank that is still in an earlier unit.
        foreach (SyncBatchNorm norm in ModuleTree.All(model).Select(ModuleTree.Unwrap).OfType<SyncBatchNorm>())
        {
            unhook += new UnitHooks
            {
                ForwardBegins = () => NegotiateInForward(SyncPoint.Collective),
                BackwardBegins = () => NegotiateInBackward(SyncPoint.Collective),
            }.Register(norm);
        }
    }

    // A program that calls a Sequential's layers itself decides their order, like a router. In stage 2, one rank may run a forward pass
    // alone, so only a backward pass shows that all ranks do it.
    private void DetectDirectCall(ShardedUnit unit)
    {
        isCalledDirectly = isInModel == false && !unit.IsPinned && !IsNested;
        arbitrates |= isCalledDirectly && unit.FreesParameters;
    }

    // Counts a custom loop's changes between forward and backward passes. Forward passes have even numbers.
    private void CountPass(bool isForward)
    {
        if (!Clearing.IsSuspended && isForward != int.IsEvenInteger(arbiter.Pass)) arbiter.Pass++;
    }

    /// <summary>
    /// Returns whether entering a unit needs a round of the arbiter: to all-gather it, or to reduce units that are finished.
    /// </summary>
    private bool NeedsArbiter(ShardedUnit unit, int direction)
    {
        if (!arbitrates) return false;
        bool needsAllGather = unit is { FreesParameters: true, IsPinned: false };
        return needsAllGather || (direction == Backward && Array.Exists(states, static state => state.IsReadyToReduce));
    }

    private void NegotiateInForward(SyncPoint point)
    {
        if (ForwardIsCollective) RunInForward(() => Negotiate(point));
    }

    private void NegotiateInBackward(SyncPoint point)
    {
        if (ForwardIsCollective || noSyncDepth == 0) failure.Run(() => Negotiate(point));
    }

    private void Negotiate(SyncPoint point)
    {
        using var noGradient = no_grad();
        using (new CommunicationTimer(addWait)) arbiter.Negotiate(point);
    }
}
