using System.Diagnostics;
using Skein.Collectives;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Brings units and passes through a model together: a unit is gathered when a pass comes to one of its modules, and released when it
/// leaves it, while the next one is on its way; its gradients are reduced as soon as they are whole. Not thread-safe.
/// </summary>
internal sealed partial class UnitPasses : IDisposable
{
    private readonly Action<TimeSpan> waited;
    private readonly bool overlaps;
    private readonly UnitVisit[] visits;

    // Which modules need which unit, in the order in which the forward pass is expected to come to them.
    private readonly (UnitVisit Visit, nn.Module Module)[] uses;
    private readonly GradientReducer reducer;
    private readonly BackwardFailure failure = new();
    private readonly BackwardObserver? observer;
    private Action? unhook;
    private int paused;
    private bool isLastBackward;
    private int reducedEarly;

    /// <param name="backend">Connects the ranks.</param>
    /// <param name="model">The model, whose modules are called from now on.</param>
    /// <param name="units">Its units.</param>
    /// <param name="follows">Whether units follow their modules through a pass; if not, only a step's last pass reduces them.</param>
    /// <param name="overlaps">Whether ranks exchange values and gradients while they compute.</param>
    /// <param name="waited">Told how long this rank has waited for others.</param>
    public UnitPasses(
        TensorBackend backend, nn.Module model, IReadOnlyList<ShardedUnit> units, bool follows, bool overlaps, Action<TimeSpan> waited)
    {
        this.waited = waited;
        this.overlaps = overlaps;
        visits = [.. units.Select(static unit => new UnitVisit(unit))];
        nn.Module[] order = [.. CallOrder.Expect(model)];
        uses =
        [
            .. visits.Where(_ => follows).SelectMany(static visit => visit.Unit.Modules, static (visit, module) => (visit, module))
                .OrderBy(use => Array.IndexOf(order, use.module)),
        ];
        foreach ((int index, (UnitVisit visit, nn.Module module)) in uses.Index()) unhook += Hook(index, visit, module, model);
        reducer = new GradientReducer(backend, units, overlaps, waited);
        Clearing = new GradientClearing(backend.Group, units, reducer);
        arbiter = new UnitArbiter(backend.Group, visits, [.. uses.Select(use => Array.IndexOf(visits, use.Visit))], overlaps, Reduce);
        if (follows && backend.Group.WorldSize > 1) HookRouters(model);
        if (!follows && ModuleCalls.AreTold(model)) unhook += ModuleCalls.Hook(model, static _ => { }, NoticeCustomBackward);
        if (follows || !overlaps || units.Count == 1) return;
        IReadOnlyList<NamedParameter>[] buckets = [.. units.Reverse().Select(static unit => unit.Parameters.Reverse().ToArray())];
        observer = new BackwardObserver(model, buckets, call => failure.Run(() => ReduceComplete(call)));
    }

    /// <summary>Told before a unit is reduced; where it says no, that is left to a later call.</summary>
    public required Func<ShardedUnit, bool> Complete { get; init; }

    public GradientClearing Clearing { get; }

    public LocalGradientNorm? LocalNorm { get; set; }

    /// <summary>Receives the failure of a forward pass's collective; null to throw it.</summary>
    public Action<SkeinException>? ForwardFailed { get; set; }

    /// <summary>Whether forward passes must no longer communicate.</summary>
    public bool IsAbandoned { get; set; }

    /// <summary>From now on backward passes only add to this rank's own gradients.</summary>
    public void Pause() => paused++;

    /// <summary>Ends such a time.</summary>
    public void Resume() => paused--;

    /// <summary>Forgets what an evaluation that failed has left.</summary>
    public void Begin()
    {
        foreach (UnitVisit visit in visits) visit.Calls = 0;
        observer?.Reset();
        isLastBackward = false;
        reducedEarly = 0;
    }

    /// <summary>Announces the only backward pass of a step, during which complete units may be reduced.</summary>
    public void BeginLastBackward() => isLastBackward = true;

    /// <summary>Throws what went wrong in a backward pass, which cannot throw it itself.</summary>
    public void ThrowIfFailed() => failure.ThrowIfAny();

    /// <summary>Begins to reduce, after a backward pass, what no module has told the end of.</summary>
    public void Reduce()
    {
        using var noGradient = no_grad();
        foreach (UnitVisit visit in visits.AsEnumerable().Reverse())
        {
            bool hasGradients = visit.Unit.Gradients.HasAny;
            // What has a gradient by now was used where its values were elsewhere.
            visit.IsUsedOutside |= visit.Unit.FreesParameters && hasGradients && (visit.IsReduced || !visit.HasBegunBackward);
            // One that is used outside of its module may get a gradient after that has been reduced.
            if (hasGradients || !(arbitrates ? visit.IsReducedForAny : visit.IsReduced)) Finish(visit);
        }

        if (arbitrates) Negotiate(SyncPoint.StepEnd);
    }

    /// <summary>Ends a backward pass: everything is reduced, and what is gathered still is freed.</summary>
    public void End()
    {
        isLastBackward = false;
        Reduce();
        using var noGradient = no_grad();
        foreach (UnitVisit visit in visits) visit.End();
        arbiter.Pass = 0;
        reducer.Finish();
    }

    /// <summary>A unit that was used where its values were elsewhere since the last call, or null.</summary>
    public ShardedUnit? ReadAndResetUsedOutside()
    {
        ShardedUnit? first = Array.Find(visits, static visit => visit.IsUsedOutside)?.Unit;
        foreach (UnitVisit visit in visits) visit.IsUsedOutside = false;
        return first;
    }

    public void Dispose()
    {
        unhook?.Invoke();
        observer?.Dispose();
        Clearing.Dispose();
        reducer.Dispose();
    }

    private Action Hook(int index, UnitVisit visit, nn.Module module, nn.Module model)
    {
        // What comes last in the forward pass is first in the backward pass; the model itself is around all others.
        bool keeps = module == uses[^1].Module || module == model;
        // What is looked up needs no values to get its gradient.
        bool reads = ReadsInBackward(visit.Unit, module);
        // The gradient of tied parameters is summed up where the backward pass comes to them last.
        bool isLast = Array.FindIndex(uses, use => use.Visit == visit) == index;
        return new UnitHooks
        {
            PreserveOutput = visit.Unit.CopyIfView,
            PreservesInputs = visit.Unit.IsFoundBlock,
            ForwardBegins = () => RunInForward(() =>
            {
                CheckCaller(visit.Unit);
                CountPass(isForward: true);
                Clearing.FollowModel(visit.Unit);
                UnshardAndPrefetch(index, 1);
                visit.Calls++;
            }),
            ForwardEnds = (hasGraph, isTold) => RunInForward(() =>
            {
                // A custom loop that follows a trainer may read a block's weights or gradients after the call.
                bool mayBeRead = hasGraph && visit.Unit.IsFoundBlock && !Clearing.IsSuspended;
                if (!isTold || mayBeRead) visit.StaysUnsharded = visit.HasBegunBackward = true;
                if (--visit.Calls == 0 && !visit.StaysUnsharded && !(hasGraph && keeps)) visit.Unit.Reshard();
            }),
            BackwardBegins = () => failure.Run(() => BeforeBackward(index, reads)),
            BackwardEnds = () => failure.Run(() => AfterBackward(visit, module, isLast)),
        }.Register(module);
    }

    private void RunInForward(Action hook)
    {
        try
        {
            if (!IsAbandoned) hook();
        }
        catch (SkeinException error) when (ForwardFailed is not null)
        {
            ForwardFailed(error);
        }
    }

    // Stage 1 hooks no unit, but a custom loop's passes must still be told apart.
    private object? NoticeCustomBackward(object? output)
    {
        if (Clearing.IsSuspended || !is_grad_enabled()) return output;
        foreach (UnitVisit visit in visits) Clearing.FollowModel(visit.Unit);
        bool isKnown = true;
        return ModuleCalls.Replace(output, Notice, ref isKnown);

        Tensor Notice(Tensor result) =>
            result.requires_grad ? BackwardNotice.At(result, () => failure.Run(Clearing.BeginBackward)) : result;
    }

    private void UnshardAndPrefetch(int use, int direction)
    {
        using var noGradient = no_grad();
        long start = Stopwatch.GetTimestamp();
        if (NeedsArbiter(uses[use].Visit.Unit, direction)) arbiter.Unshard(use, direction);
        else uses[use].Visit.Unit.Unshard();
        waited(Stopwatch.GetElapsedTime(start));
        int next = use + direction;
        if (overlaps && !arbitrates && next >= 0 && next < uses.Length) uses[next].Visit.Unit.StartUnshard(inBackground: true);
    }

    private void BeforeBackward(int use, bool reads)
    {
        (UnitVisit visit, nn.Module module) = uses[use];
        arbitrates |= isCalledDirectly;
        CountPass(isForward: false);
        Clearing.BeginBackward();
        Clearing.FollowModel(visit.Unit);
        visit.InBackward.Add(module);
        visit.IsUsedOutside |= visit.Unit.FreesParameters && !visit.HasBegunBackward && visit.Unit.Gradients.HasAny;
        visit.HasBegunBackward = true;
        // With create_graph, this pass builds a graph that reads the parameters, and that has none of the hooks.
        visit.StaysUnsharded |= visit.Unit.FreesParameters && is_grad_enabled();
        if (reads) UnshardAndPrefetch(use, -1);
        visit.IsReduced = visit.IsReady = false;
        visit.Unit.Gradients.MoveMarkersToDevice();
    }

    private void AfterBackward(UnitVisit visit, nn.Module module, bool isLast)
    {
        // Another of its inputs may have told already.
        if (!visit.InBackward.Remove(module) || visit.StaysUnsharded) return;
        using var noGradient = no_grad();
        if (isLast && paused == 0) Finish(visit);
        if (visit.InBackward.Count == 0) visit.Unit.Reshard();
    }

    // In the order of Reduce, so that a rank whose pass completes nothing, or that has no samples, makes the same calls.
    private void ReduceComplete(int call)
    {
        using var noGradient = no_grad();
        for (; isLastBackward && reducedEarly < visits.Length - 1; reducedEarly++)
        {
            UnitVisit visit = visits[^(reducedEarly + 1)];
            if (visit.Unit.IsTrained && !observer!.IsComplete(reducedEarly, call)) return;
            Finish(visit);
        }
    }

    // The arbiter reduces it in the next round: a round of its own would make that one wait for the reduction.
    private void Finish(UnitVisit visit)
    {
        visit.IsReady = visit.Unit.IsTrained;
        if (visit.IsReady && !arbitrates) Reduce(visit);
    }

    private void Reduce(UnitVisit visit)
    {
        bool isLocallyReady = visit.IsReady;
        visit.IsReady = false;
        Clearing.Unmark(visit.Unit);
        if (!Complete(visit.Unit)) return;
        LocalNorm?.Add(visit.Unit.Parameters);
        reducer.Start(visit.Unit);
        visit.IsReduced |= isLocallyReady;
        visit.IsReducedForAny = true;
        if (!Clearing.IsSuspended) visit.Unit.Gradients.Mark();
    }

    private static bool ReadsInBackward(ShardedUnit unit, nn.Module module) => module.modules().Append(module)
        .Where(owner => owner.named_parameters(recurse: false)
            .Any(owned => unit.Parameters.Any(entry => ModelParameters.Identity.Equals(entry.Parameter, owned.parameter))))
        .Any(owner => owner is not Embedding || owner != module);
}
