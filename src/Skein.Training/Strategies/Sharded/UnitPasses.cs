using System.Diagnostics;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Brings units and passes through a model together: a unit is gathered when a pass comes to one of its modules, and released when it
/// leaves it, while the next one is on its way; its gradients are reduced as soon as they are whole. Not thread-safe.
/// </summary>
internal sealed class UnitPasses : IDisposable
{
    private readonly Action<TimeSpan> waited;
    private readonly bool overlaps;
    private readonly Visit[] visits;

    // Which modules need which unit, in the order in which the forward pass is expected to come to them.
    private readonly (Visit Visit, nn.Module Module)[] uses;
    private readonly Action[] unhook;
    private readonly GradientReducer reducer;
    private readonly BackwardFailure failure = new();
    private readonly BackwardObserver? observer;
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
        visits = [.. units.Select(static unit => new Visit(unit))];
        nn.Module[] order = [model, .. model.modules()];
        uses =
        [
            .. visits.Where(_ => follows).SelectMany(static visit => visit.Unit.Modules, static (visit, module) => (visit, module))
                .OrderBy(use => Array.IndexOf(order, use.module)),
        ];
        unhook = [.. uses.Select((use, index) => Hook(index, use.Visit, use.Module, model))];
        reducer = new GradientReducer(backend, units, overlaps, waited);
        if (follows || !overlaps || units.Count == 1) return;
        IReadOnlyList<NamedParameter>[] buckets = [.. units.Reverse().Select(static unit => unit.Parameters.Reverse().ToArray())];
        observer = new BackwardObserver(model, buckets, call => failure.Run(() => ReduceComplete(call)));
    }

    /// <summary>Told before a unit is reduced; where it says no, that is left to a later call.</summary>
    public required Func<ShardedUnit, bool> Complete { get; init; }

    /// <summary>From now on backward passes only add to this rank's own gradients.</summary>
    public void Pause() => paused++;

    /// <summary>Ends such a time.</summary>
    public void Resume() => paused--;

    /// <summary>Forgets what an evaluation that failed has left.</summary>
    public void Begin()
    {
        foreach (Visit visit in visits) visit.Calls = 0;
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
        foreach (Visit visit in visits.AsEnumerable().Reverse())
        {
            bool hasGradients = visit.Unit.HasGradients;
            // What has a gradient by now was used where its values were elsewhere.
            visit.IsUsedOutside |= visit.Unit.FreesParameters && hasGradients && (visit.IsReduced || !visit.HasBegunBackward);
            // One that is used outside of its module may get a gradient after that has been reduced.
            if (!visit.IsReduced || hasGradients) Reduce(visit);
        }
    }

    /// <summary>Ends a backward pass: everything is reduced, and what is gathered still is freed.</summary>
    public void End()
    {
        isLastBackward = false;
        Reduce();
        using var noGradient = no_grad();
        foreach (Visit visit in visits)
        {
            visit.IsReduced = visit.HasBegunBackward = visit.IsKept = false;
            visit.Calls = 0;
            visit.InBackward.Clear();
            visit.Unit.Release();
        }

        reducer.Finish();
    }

    /// <summary>A unit that was used where its values were elsewhere since the last call, or null.</summary>
    public ShardedUnit? TakeUsedOutside()
    {
        ShardedUnit? first = Array.Find(visits, static visit => visit.IsUsedOutside)?.Unit;
        foreach (Visit visit in visits) visit.IsUsedOutside = false;
        return first;
    }

    public void Dispose()
    {
        foreach (Action remove in unhook) remove();
        observer?.Dispose();
        reducer.Dispose();
    }

    private Action Hook(int index, Visit visit, nn.Module module, nn.Module model)
    {
        // What comes last in the forward pass is first in the backward pass; the model itself is around all others.
        bool keeps = module == uses[^1].Module || module == model;
        // What is looked up needs no values to get its gradient.
        bool reads = ReadsInBackward(visit.Unit, module);
        // The gradient of tied parameters is summed up where the backward pass comes to them last.
        bool isLast = Array.FindIndex(uses, use => use.Visit == visit) == index;
        return UnitHooks.Register(
            module,
            visit.Unit.CopyIfView,
            () =>
            {
                visit.Calls++;
                Gather(index, 1);
            },
            (hasGraph, isTold) =>
            {
                if (!isTold) visit.IsKept = visit.HasBegunBackward = true;
                if (--visit.Calls == 0 && (!hasGraph || !(keeps || visit.IsKept))) visit.Unit.Release();
            },
            () => failure.Run(() =>
            {
                visit.InBackward.Add(module);
                visit.IsUsedOutside |= visit.Unit.FreesParameters && !visit.HasBegunBackward && visit.Unit.HasGradients;
                visit.HasBegunBackward = true;
                visit.IsReduced = false;
                if (reads) Gather(index, -1);
            }),
            () => failure.Run(() => AfterBackward(visit, module, isLast)));
    }

    private void Gather(int use, int direction)
    {
        using var noGradient = no_grad();
        long start = Stopwatch.GetTimestamp();
        uses[use].Visit.Unit.Gather();
        waited(Stopwatch.GetElapsedTime(start));
        int next = use + direction;
        if (overlaps && next >= 0 && next < uses.Length) uses[next].Visit.Unit.StartGather(inBackground: true);
    }

    private void AfterBackward(Visit visit, nn.Module module, bool isLast)
    {
        // Another of its inputs may have told already.
        if (!visit.InBackward.Remove(module) || visit.IsKept) return;
        using var noGradient = no_grad();
        if (isLast && paused == 0) Reduce(visit);
        if (visit.InBackward.Count == 0) visit.Unit.Release();
    }

    // In the order of Reduce, so that a rank whose pass completes nothing, or that has no samples, makes the same calls.
    private void ReduceComplete(int call)
    {
        using var noGradient = no_grad();
        for (; isLastBackward && reducedEarly < visits.Length - 1; reducedEarly++)
        {
            Visit visit = visits[^(reducedEarly + 1)];
            if (visit.Unit.IsTrained && !observer!.IsComplete(reducedEarly, call)) return;
            Reduce(visit);
        }
    }

    private void Reduce(Visit visit)
    {
        if (!visit.Unit.IsTrained || !Complete(visit.Unit)) return;
        reducer.Start(visit.Unit);
        visit.IsReduced = true;
    }

    private static bool ReadsInBackward(ShardedUnit unit, nn.Module module) => module.modules().Append(module)
        .Where(owner => owner.named_parameters(recurse: false)
            .Any(own => unit.Parameters.Any(entry => ModelParameters.Identity.Equals(entry.Parameter, own.parameter))))
        .Any(owner => owner is not Embedding || owner != module);

    /// <summary>The progress of the passes through a unit.</summary>
    private sealed class Visit(ShardedUnit unit)
    {
        public ShardedUnit Unit { get; } = unit;

        /// <summary>
        /// The number of its modules' calls that are under way, one within the other: the values are needed until the outermost ends.
        /// </summary>
        public int Calls { get; set; }

        /// <summary>The modules in which the backward pass is.</summary>
        public HashSet<nn.Module> InBackward { get; } = new(ReferenceEqualityComparer.Instance);

        /// <summary>True if the backward pass has come to one of the modules.</summary>
        public bool HasBegunBackward { get; set; }

        /// <summary>
        /// True if values and gradients stay until the pass ends, since nothing tells when it comes to one of the modules.
        /// </summary>
        public bool IsKept { get; set; }

        /// <summary>True if the gradients have been reduced since the backward pass began.</summary>
        public bool IsReduced { get; set; }

        /// <summary>
        /// True if a parameter had a gradient before that, or got one later: it was used where its values were elsewhere.
        /// </summary>
        public bool IsUsedOutside { get; set; }
    }
}
