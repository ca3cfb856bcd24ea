using Skein.Training.Backends;
using Skein.Training.Strategies.DataParallelism;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>The module hooks that run ZeRO during the forward and backward passes, like those of PyTorch's FSDP. Not thread-safe.</summary>
/// <remarks>
/// A <em>sharding unit</em> is a group of parameters that are all-gathered (unsharded) and freed (resharded) together. In stages 2 and 3,
/// the modules of each unit get four hooks. Unsharding and resharding do nothing in stage 2.
/// <list type="number">
/// <item><see cref="PreForward"/> unshards the unit, and prefetches the next one.</item>
/// <item><see cref="PostForward"/> reshards it.</item>
/// <item><see cref="PreBackward"/> unshards it again, and prefetches the previous one.</item>
/// <item><see cref="PostBackward"/> reduce-scatters its gradients, and reshards it.</item>
/// </list>
/// <para>Stage 1 hooks no unit. It reduce-scatters the gradients during or after the step's last backward pass.</para>
/// <para>
/// If the ranks may call different units, a <see cref="UnitArbiter"/> orders these collectives; see UnitPasses.Routing.cs. The calls of
/// <see cref="Clearing"/> only serve a custom loop's <c>zero_grad</c>. It is suspended during a step, which includes a trainer's passes.
/// </para>
/// </remarks>
internal sealed partial class UnitPasses : IDisposable
{
    // The direction in which a pass moves through the uses.
    private const int Forward = 1, Backward = -1;

    private readonly Action<TimeSpan> addWait;
    private readonly bool overlaps;
    private readonly UnitPassState[] states;

    // A use is a unit and one module that needs it; tied parameters have several. They are in the expected order of the forward pass.
    private readonly (UnitPassState State, nn.Module Module)[] uses;
    private readonly GradientReducer reducer;
    private readonly BackwardFailure failure = new();
    private Action? unhook;
    private IDisposable? castKernel;
    private int noSyncDepth;

    // Stage 1 only: finds the units that can be reduced during the last backward pass.
    private readonly BackwardObserver? observer;
    private bool isLastBackward;
    private int earlyReducedCount;

    /// <param name="backend">The backend that runs the collectives.</param>
    /// <param name="model">The model to hook.</param>
    /// <param name="units">The model's sharding units.</param>
    /// <param name="hooksUnits">Whether each unit gets the four hooks; false in stage 1.</param>
    /// <param name="overlaps">Whether all-gathers and reduce-scatters overlap with computation.</param>
    /// <param name="addWait">Receives the time that this rank waits for others.</param>
    public UnitPasses(
        TensorBackend backend, nn.Module model, IReadOnlyList<ShardedUnit> units, bool hooksUnits, bool overlaps, Action<TimeSpan> addWait)
    {
        this.addWait = addWait;
        this.overlaps = overlaps;
        states = [.. units.Select(static unit => new UnitPassState(unit))];
        nn.Module[] order = [.. CallOrder.ListDepthFirst(model)];
        var unordered = states.SelectMany(static state => state.Unit.Modules, static (state, module) => (state, module));
        uses = hooksUnits ? [.. unordered.OrderBy(use => Array.IndexOf(order, use.module))] : [];
        for (int use = 0; use < uses.Length; use++) unhook += HookUse(use, model);
        reducer = new GradientReducer(backend, units, overlaps, addWait);
        Clearing = new GradientClearing(backend.Group, units, reducer);
        int[] unitOfUse = [.. uses.Select(use => Array.IndexOf(states, use.State))];
        arbiter = new UnitArbiter(backend.Group, states, unitOfUse, overlaps, Reduce);
        if (hooksUnits && backend.Group.WorldSize > 1) HookRouters(model);
        if (hooksUnits) return;

        if (ModuleCalls.CanBeHooked(model)) unhook += ModuleCalls.Hook(model, static _ => { }, HookCustomBackward);
        if (!overlaps || units.Count == 1) return;
        IReadOnlyList<NamedParameter>[] buckets = [.. units.Reverse().Select(static unit => unit.Parameters.Reverse().ToArray())];
        observer = new BackwardObserver(model, buckets, call => failure.Run(() => ReduceCompleteUnits(call)));
    }

    /// <summary>
    /// Called before a unit is reduced, so that an outer strategy, such as tensor parallelism, can add its part of the gradients. If it
    /// returns false, the reduction is postponed.
    /// </summary>
    public required Func<ShardedUnit, bool> TryCompleteGradients { get; init; }

    /// <summary>Whether a custom loop may read an automatic block's weights after its call.</summary>
    public required bool MayReadBlocks { get; init; }

    /// <summary>Applies a custom loop's <c>zero_grad</c> calls to the sharded gradients.</summary>
    public GradientClearing Clearing { get; }

    /// <summary>Measures the local gradients before they are reduced; null if nothing records their norm.</summary>
    public LocalGradientNorm? LocalNorm { get; set; }

    /// <summary>Receives the failure of a forward pass's collective; null to throw it.</summary>
    public Action<SkeinException>? ForwardFailed { get; set; }

    /// <summary>Whether forward passes must no longer communicate.</summary>
    public bool IsAbandoned { get; set; }

    /// <summary>Makes backward passes only accumulate local gradients, until <see cref="EndNoSync"/>.</summary>
    public void BeginNoSync() => noSyncDepth++;

    public void EndNoSync() => noSyncDepth--;

    /// <summary>Resets the state that an earlier step or a failed evaluation has left.</summary>
    public void BeginStep()
    {
        foreach (UnitPassState state in states) state.ForwardDepth = 0;
        observer?.Reset();
        isLastBackward = false;
        earlyReducedCount = 0;
    }

    /// <summary>Takes the parameters' gradients for those of earlier passes, and not for a use outside their units.</summary>
    public void AdoptGradients()
    {
        foreach (UnitPassState state in states) state.HasBegunBackward |= state.Unit.Gradients.HasAny;
    }

    /// <summary>Announces stage 1's last backward pass, during which complete units may be reduced.</summary>
    public void BeginLastBackward() => isLastBackward = true;

    /// <summary>Throws the error of a backward hook, which cannot throw through LibTorch itself.</summary>
    public void ThrowIfFailed() => failure.ThrowIfAny();

    /// <summary>Ends a backward pass: waits until all units are reduced, and reshards those that are still unsharded.</summary>
    public void EndBackward()
    {
        isLastBackward = false;
        ReduceRemainingUnits();
        using var noGradient = no_grad();
        foreach (UnitPassState state in states) state.End();
        arbiter.Pass = 0;
        reducer.Finish();
    }

    /// <summary>Waits for the reductions that have started.</summary>
    public void FinishReductions() => reducer.Finish();

    /// <summary>After a backward pass, starts to reduce the units that no hook has reduced.</summary>
    public void ReduceRemainingUnits()
    {
        using var noGradient = no_grad();
        foreach (UnitPassState state in states.AsEnumerable().Reverse())
        {
            bool hasGradients = state.Unit.Gradients.HasAny;
            // A gradient that arrived after the reduction, or without a backward hook, comes from a use outside the unit's modules.
            state.IsUsedOutside |= state.Unit.FreesParameters && hasGradients && (state.IsReduced || !state.HasBegunBackward);
            bool isReduced = arbitrates ? state.IsReducedForAny : state.IsReduced;
            if (hasGradients || !isReduced) MarkReadyToReduce(state);
        }

        if (arbitrates) Negotiate(SyncPoint.StepEnd);
    }

    /// <summary>Returns a unit that was used while it was resharded, since the last call; null if there is none.</summary>
    public ShardedUnit? ReadAndResetUsedOutside()
    {
        ShardedUnit? first = Array.Find(states, static state => state.IsUsedOutside)?.Unit;
        foreach (UnitPassState state in states) state.IsUsedOutside = false;
        return first;
    }

    public void Dispose()
    {
        unhook?.Invoke();
        castKernel?.Dispose();
        castKernel = null;
        observer?.Dispose();
        Clearing.Dispose();
        reducer.Dispose();
    }

    /// <summary>Registers the four hooks of a use, and returns the action that removes them.</summary>
    private Action HookUse(int use, nn.Module model)
    {
        (UnitPassState state, nn.Module module) = uses[use];
        // The backward pass begins with the last module and the root, so resharding them after the forward pass would gain nothing.
        bool isFirstInBackward = module == uses[^1].Module || module == model;
        bool unshardsInBackward = ReadsParametersInBackward(state.Unit, module);
        // The gradient of tied parameters is complete at their first use, which the backward pass reaches last.
        bool completesGradients = Array.FindIndex(uses, entry => entry.State == state) == use;
        return new UnitHooks
        {
            PreserveOutput = state.Unit.CopyIfView,
            PreservesInputs = state.Unit.IsAutoBlock,
            ForwardBegins = () => RunInForward(() => PreForward(use)),
            ForwardEnds = (hasGraph, hooksBackward) => RunInForward(() => PostForward(state, hasGraph, hooksBackward, isFirstInBackward)),
            BackwardBegins = () => BeginBackward(use, unshardsInBackward),
            BackwardEnds = () => failure.Run(() => PostBackward(state, module, completesGradients)),
        }.Register(module);
    }

    private void PreForward(int use)
    {
        UnitPassState state = uses[use].State;
        DetectDirectCall(state.Unit);
        CountPass(isForward: true);
        Clearing.ApplyModelZeroGrad(state.Unit);
        UnshardAndPrefetch(use, Forward);
        state.ForwardDepth++;
        WatchCasts(state.Unit);
    }

    private void WatchCasts(ShardedUnit unit)
    {
        if (unit.FreesParameters && Autocast.IsOn) castKernel ??= CastKernel.Register();
    }

    private void PostForward(UnitPassState state, bool hasGraph, bool hooksBackward, bool isFirstInBackward)
    {
        // An automatic block is a unit that UnitFinder chose, not the user. A custom loop that runs after a trainer may therefore read its
        // weights or gradients after the call.
        bool mayBeRead = hasGraph && state.Unit.IsAutoBlock && MayReadBlocks && !Clearing.IsSuspended;
        // Without a backward hook, nothing would unshard the unit again.
        if (!hooksBackward || mayBeRead) state.StaysUnsharded = state.HasBegunBackward = true;

        // A custom loop may turn autocast on in a hook that runs after PreForward.
        WatchCasts(state.Unit);
        state.ForwardDepth--;
        bool isStillNeeded = state.ForwardDepth != 0 || state.StaysUnsharded || (hasGraph && isFirstInBackward);
        if (!isStillNeeded) state.Unit.Reshard();
    }

    private void BeginBackward(int use, bool unshards)
    {
        if (failure.Run(() => PreBackward(use, unshards))) return;
        // The pass continues after a failure, such as a lost rank, and a GPU does not recover from reading freed memory.
        new BackwardFailure().Run(uses[use].State.Unit.Casts.Allocate);
    }

    private void PreBackward(int use, bool unshards)
    {
        (UnitPassState state, nn.Module module) = uses[use];
        arbitrates |= isCalledDirectly;
        CountPass(isForward: false);
        Clearing.BeginBackward();
        Clearing.ApplyModelZeroGrad(state.Unit);

        state.InBackward.Add(module);
        // A gradient from before the unit's first backward hook comes from a use outside its modules.
        state.IsUsedOutside |= state.Unit.FreesParameters && !state.HasBegunBackward && state.Unit.Gradients.HasAny;
        state.HasBegunBackward = true;
        // With create_graph, this pass builds a graph that reads the parameters, and that has none of the hooks.
        state.StaysUnsharded |= state.Unit.FreesParameters && is_grad_enabled();

        if (unshards) UnshardAndPrefetch(use, Backward);
        if (state.Unit.IsUnsharded) state.Unit.Casts.Refill();
        state.IsReduced = state.IsReadyToReduce = false;
        state.Unit.Gradients.MoveMarkersToDevice();
    }

    private void PostBackward(UnitPassState state, nn.Module module, bool completesGradients)
    {
        // This hook runs once for each input of the module, and only the first call counts.
        if (!state.InBackward.Remove(module) || state.StaysUnsharded) return;
        using var noGradient = no_grad();
        if (completesGradients && noSyncDepth == 0) MarkReadyToReduce(state);
        if (state.InBackward.Count == 0) state.Unit.Reshard();
    }

    private void UnshardAndPrefetch(int use, int direction)
    {
        using var noGradient = no_grad();
        ShardedUnit unit = uses[use].State.Unit;
        using (new CommunicationTimer(addWait))
        {
            if (NeedsArbiter(unit, direction)) arbiter.Unshard(use, direction);
            else unit.Unshard();
        }

        // The arbiter does its own prefetching.
        int next = use + direction;
        if (overlaps && !arbitrates && next >= 0 && next < uses.Length) uses[next].State.Unit.StartUnshard(inBackground: true);
    }

    /// <summary>
    /// Reduces a unit now, or leaves it to the arbiter's next round. An extra round now would make the next one wait for the reduction.
    /// </summary>
    private void MarkReadyToReduce(UnitPassState state)
    {
        state.IsReadyToReduce = state.Unit.IsTrained;
        if (state.IsReadyToReduce && !arbitrates) Reduce(state);
    }

    /// <summary>Starts a unit's reduce-scatter. The arbiter also calls it for units that only other ranks have finished.</summary>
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
        // The parameters have no gradients now. They get fake ones, whose removal reveals a later model.zero_grad().
        if (!Clearing.IsSuspended) state.Unit.Gradients.AddMarkers();
    }

    /// <summary>
    /// Stage 1: reduces the units whose gradients are complete. The order is that of <see cref="ReduceRemainingUnits"/>, so that a rank
    /// whose pass completes nothing, or that has no samples, calls the same collectives.
    /// </summary>
    private void ReduceCompleteUnits(int call)
    {
        using var noGradient = no_grad();
        for (; isLastBackward && earlyReducedCount < states.Length - 1; earlyReducedCount++)
        {
            UnitPassState state = states[^(earlyReducedCount + 1)];
            if (state.Unit.IsTrained && !observer!.IsComplete(earlyReducedCount, call)) return;
            MarkReadyToReduce(state);
        }
    }

    /// <summary>
    /// Stage 1: hooks the model's output, because <see cref="Clearing"/> must still know when a custom loop's backward pass begins.
    /// </summary>
    private object? HookCustomBackward(object? output)
    {
        if (Clearing.IsSuspended || !is_grad_enabled()) return output;
        foreach (UnitPassState state in states) Clearing.ApplyModelZeroGrad(state.Unit);
        bool isKnownType = true;
        return ModuleCalls.Replace(output, HookTensor, ref isKnownType);

        Tensor HookTensor(Tensor result) =>
            result.requires_grad ? BackwardNotice.At(result, () => failure.Run(Clearing.BeginBackward)) : result;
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

    /// <summary>Returns whether a module's backward pass needs the unit's values. That of a plain embedding lookup does not.</summary>
    private static bool ReadsParametersInBackward(ShardedUnit unit, nn.Module module) => module.modules().Append(module)
        .Where(owner => owner.named_parameters(recurse: false)
            .Any(owned => unit.Parameters.Any(entry => ModelParameters.Identity.Equals(entry.Parameter, owned.parameter))))
        .Any(owner => owner is not Embedding || owner != module);
}
