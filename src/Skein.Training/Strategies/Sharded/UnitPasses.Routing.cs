using System.Diagnostics;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>Decides when the ranks may call different units, and need the <see cref="UnitArbiter"/>.</content>
internal sealed partial class UnitPasses
{
    private readonly UnitArbiter arbiter;
    private bool arbitrates;
    private bool isCalledDirectly;

    // Null unless the model's own forward is what keeps its units in order.
    private bool? isInModel;

    /// <summary>Whether another strategy calls the model's layers itself, in order.</summary>
    public bool IsNested { get; init; }

    // While the parameters are gathered for the program, a rank may run the model alone.
    private bool ForwardIsCollective => Array.Exists(states, static visit => visit.Unit is { FreesParameters: true, IsPinned: false });

    private void HookRouters(nn.Module model)
    {
        nn.Module[] routers = [.. CallOrder.FindRouters(model, uses.Select(static use => use.Module).ToHashSet())];
        arbitrates = routers.Length > 0;
        if (!arbitrates)
        {
            if (!ModuleCalls.AreTold(model) || uses.All(use => use.Module == model)) return;
            isInModel = false;
            unhook += ModuleCalls.Observe(model, () => isInModel = true, () => isInModel = false);
            return;
        }

        foreach (nn.Module router in routers.Where(ModuleCalls.AreTold))
        {
            unhook += new UnitHooks
            {
                ForwardBegins = () => CountPass(isForward: true),
                ForwardEnds = (_, _) => NegotiateInForward(SyncPoint.PassEnd),
                BackwardBegins = () => CountPass(isForward: false),
                BackwardEnds = () => NegotiateInBackward(SyncPoint.PassEnd),
            }.Register(router);
        }

        // Its collectives would collide with the rounds of a rank that is still in an earlier unit.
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
    private void CheckCaller(ShardedUnit unit)
    {
        isCalledDirectly = isInModel == false && !unit.IsPinned && !IsNested;
        arbitrates |= isCalledDirectly && unit.FreesParameters;
    }

    // Forward passes have even numbers.
    private void CountPass(bool isForward)
    {
        if (!Clearing.IsSuspended && isForward != (arbiter.Pass % 2 == 0)) arbiter.Pass++;
    }

    private bool NeedsArbiter(ShardedUnit unit, int direction) => arbitrates
        && (unit is { FreesParameters: true, IsPinned: false } || (direction < 0 && Array.Exists(states, static visit => visit.IsReadyToReduce)));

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
        long start = Stopwatch.GetTimestamp();
        arbiter.Negotiate(point);
        addWait(Stopwatch.GetElapsedTime(start));
    }
}
