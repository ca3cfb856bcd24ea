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
    private readonly Action<TimeSpan> addWait;
    private readonly bool overlaps;
    private readonly UnitPassState[] states;

    // Which modules need which unit, in the order in which the forward pass is expected to come to them.
    private readonly (UnitPassState Visit, nn.Module Module)[] uses;
    private readonly GradientReducer reducer;
    private readonly BackwardFailure failure = new();
    private readonly BackwardObserver? observer;
    private Action? unhook;
    private int noSyncDepth;
    private bool isLastBackward;
    private int reducedEarly;

    /// <param name="backend">Connects the ranks.</param>
    /// <param name="model">The model, whose modules are called from now on.</param>
    /// <param name="units">Its units.</param>
    /// <param name="hooksUnits">Whether units follow their modules through a pass; if not, only a step's last pass reduces them.</param>
    /// <param name="overlaps">Whether ranks exchange values and gradients while they compute.</param>
    /// <param name="addWait">Told how long this rank has waited for others.</param>
    public UnitPasses(
        TensorBackend backend, nn.Module model, IReadOnlyList<ShardedUnit> units, bool hooksUnits, bool overlaps, Action<TimeSpan> addWait)
    {
        this.addWait = addWait;
        this.overlaps = overlaps;
        states = [.. units.Select(static unit => new UnitPassState(unit))];
        nn.Module[] order = [.. CallOrder.ListInExpectedOrder(model)];
        uses =
        [
            .. states.Where(_ => hooksUnits).SelectMany(static state => state.Unit.Modules, static (state, module) => (state, module))
                .OrderBy(use => Array.IndexOf(order, use.module)),
        ];
        foreach ((int index, (UnitPassState state, nn.Module module)) in uses.Index()) unhook += Hook(index, state, module, model);
        reducer = new GradientReducer(backend, units, overlaps, addWait);
        Clearing = new GradientClearing(backend.Group, units, reducer);
        arbiter = new UnitArbiter(backend.Group, states, [.. uses.Select(use => Array.IndexOf(states, use.Visit))], overlaps, Reduce);
        if (hooksUnits && backend.Group.WorldSize > 1) HookRouters(model);
        if (!hooksUnits && ModuleCalls.AreTold(model)) unhook += ModuleCalls.Hook(model, static _ => { }, HookCustomBackward);
        if (hooksUnits || !overlaps || units.Count == 1) return;
        IReadOnlyList<NamedParameter>[] buckets = [.. units.Reverse().Select(static unit => unit.Parameters.Reverse().ToArray())];
        observer = new BackwardObserver(model, buckets, call => failure.Run(() => ReduceCompleteUnits(call)));
    }

    /// <summary>Told before a unit is reduced; where it says no, that is left to a later call.</summary>
    public required Func<ShardedUnit, bool> TryCompleteGradients { get; init; }

    public GradientClearing Clearing { get; }

    public LocalGradientNorm? LocalNorm { get; set; }

    /// <summary>Receives the failure of a forward pass's collective; null to throw it.</summary>
    public Action<SkeinException>? ForwardFailed { get; set; }

    /// <summary>Whether forward passes must no longer communicate.</summary>
    public bool IsAbandoned { get; set; }

    /// <summary>From now on backward passes only add to this rank's own gradients.</summary>
    public void BeginNoSync() => noSyncDepth++;

    /// <summary>Ends such a time.</summary>
    public void EndNoSync() => noSyncDepth--;

    /// <summary>Forgets what an evaluation that failed has left.</summary>
    public void BeginStep()
    {
        foreach (UnitPassState state in states) state.ForwardDepth = 0;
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
        foreach (UnitPassState state in states.AsEnumerable().Reverse())
        {
            bool hasGradients = state.Unit.Gradients.HasAny;
            // What has a gradient by now was used where its values were elsewhere.
            state.IsUsedOutside |= state.Unit.FreesParameters && hasGradients && (state.IsReduced || !state.HasBegunBackward);
            // One that is used outside of its module may get a gradient after that has been reduced.
            if (hasGradients || !(arbitrates ? state.IsReducedForAny : state.IsReduced)) MarkReadyToReduce(state);
        }

        if (arbitrates) Negotiate(SyncPoint.StepEnd);
    }

    /// <summary>Ends a backward pass: everything is reduced, and what is gathered still is freed.</summary>
    public void EndBackward()
    {
        isLastBackward = false;
        Reduce();
        using var noGradient = no_grad();
        foreach (UnitPassState state in states) state.End();
        arbiter.Pass = 0;
        reducer.Finish();
    }

    /// <summary>A unit that was used where its values were elsewhere since the last call, or null.</summary>
    public ShardedUnit? ReadAndResetUsedOutside()
    {
        ShardedUnit? first = Array.Find(states, static state => state.IsUsedOutside)?.Unit;
        foreach (UnitPassState state in states) state.IsUsedOutside = false;
        return first;
    }

    public void Dispose()
    {
        unhook?.Invoke();
        observer?.Dispose();
        Clearing.Dispose();
        reducer.Dispose();
    }

    private Action Hook(int index, UnitPassState state, nn.Module module, nn.Module model)
    {
        // What comes last in the forward pass is first in the backward pass; the model itself is around all others.
        bool keeps = module == uses[^1].Module || module == model;
        // What is looked up needs no values to get its gradient.
        bool reads = ReadsInBackward(state.Unit, module);
        // The gradient of tied parameters is summed up where the backward pass comes to them last.
        bool isLast = Array.FindIndex(uses, use => use.Visit == state) == index;
        return new UnitHooks
        {
            PreserveOutput = state.Unit.CopyIfView,
            PreservesInputs = state.Unit.IsAutoBlock,
            ForwardBegins = () => RunInForward(() =>
            {
                CheckCaller(state.Unit);
                CountPass(isForward: true);
                Clearing.ApplyModelZeroGrad(state.Unit);
                UnshardAndPrefetch(index, 1);
                state.ForwardDepth++;
            }),
            ForwardEnds = (hasGraph, isTold) => RunInForward(() =>
            {
                // A custom loop that follows a trainer may read a block's weights or gradients after the call.
                bool mayBeRead = hasGraph && state.Unit.IsAutoBlock && !Clearing.IsSuspended;
                if (!isTold || mayBeRead) state.StaysUnsharded = state.HasBegunBackward = true;
                if (--state.ForwardDepth == 0 && !state.StaysUnsharded && !(hasGraph && keeps)) state.Unit.Reshard();
            }),
            BackwardBegins = () => failure.Run(() => BeforeBackward(index, reads)),
            BackwardEnds = () => failure.Run(() => AfterBackward(state, module, isLast)),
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
    private object? HookCustomBackward(object? output)
    {
        if (Clearing.IsSuspended || !is_grad_enabled()) return output;
        foreach (UnitPassState state in states) Clearing.ApplyModelZeroGrad(state.Unit);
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
        addWait(Stopwatch.GetElapsedTime(start));
        int next = use + direction;
        if (overlaps && !arbitrates && next >= 0 && next < uses.Length) uses[next].Visit.Unit.StartUnshard(inBackground: true);
    }

    private void BeforeBackward(int use, bool reads)
    {
        (UnitPassState state, nn.Module module) = uses[use];
        arbitrates |= isCalledDirectly;
        CountPass(isForward: false);
        Clearing.BeginBackward();
        Clearing.ApplyModelZeroGrad(state.Unit);
        state.InBackward.Add(module);
        state.IsUsedOutside |= state.Unit.FreesParameters && !state.HasBegunBackward && state.Unit.Gradients.HasAny;
        state.HasBegunBackward = true;
        // With create_graph, this pass builds a graph that reads the parameters, and that has none of the hooks.
        state.StaysUnsharded |= state.Unit.FreesParameters && is_grad_enabled();
        if (reads) UnshardAndPrefetch(use, -1);
        state.IsReduced = state.IsReadyToReduce = false;
        state.Unit.Gradients.MoveMarkersToDevice();
    }

    private void AfterBackward(UnitPassState state, nn.Module module, bool isLast)
    {
        // Another of its inputs may have told already.
        if (!state.InBackward.Remove(module) || state.StaysUnsharded) return;
        using var noGradient = no_grad();
        if (isLast && noSyncDepth == 0) MarkReadyToReduce(state);
        if (state.InBackward.Count == 0) state.Unit.Reshard();
    }

    // In the order of Reduce, so that a rank whose pass completes nothing, or that has no samples, makes the same calls.
    private void ReduceCompleteUnits(int call)
    {
        using var noGradient = no_grad();
        for (; isLastBackward && reducedEarly < states.Length - 1; reducedEarly++)
        {
            UnitPassState state = states[^(reducedEarly + 1)];
            if (state.Unit.IsTrained && !observer!.IsComplete(reducedEarly, call)) return;
            MarkReadyToReduce(state);
        }
    }

    // The arbiter reduces it in the next round: a round of its own would make that one wait for the reduction.
    private void MarkReadyToReduce(UnitPassState state)
    {
        state.IsReadyToReduce = state.Unit.IsTrained;
        if (state.IsReadyToReduce && !arbitrates) Reduce(state);
    }

    private void Reduce(UnitPassState state)
    {
        bool isLocallyReady = state.IsReadyToReduce;
        state.IsReadyToReduce = false;
        Clearing.RemoveMarkers(state.Unit);
        if (!TryCompleteGradients(state.Unit)) return;
        LocalNorm?.Add(state.Unit.Parameters);
        reducer.Start(state.Unit);
        state.IsReduced |= isLocallyReady;
        state.IsReducedForAny = true;
        if (!Clearing.IsSuspended) state.Unit.Gradients.AddMarkers();
    }

    private static bool ReadsInBackward(ShardedUnit unit, nn.Module module) => module.modules().Append(module)
        .Where(owner => owner.named_parameters(recurse: false)
            .Any(owned => unit.Parameters.Any(entry => ModelParameters.Identity.Equals(entry.Parameter, owned.parameter))))
        .Any(owner => owner is not Embedding || owner != module);
}
