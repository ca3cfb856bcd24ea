using System.Diagnostics;
using Skein.Collectives;
using Skein.Training.Checkpointing;

namespace Skein.Training.Elastic;

/// <summary>
/// Keeps the state of some steps ago in the ranks' memory, in such a way that it outlives the loss of ranks (Wang et al. 2023, "Gemini"): a
/// copy at the boundary of a step, and while the next one is computed, messages on a group of their own. One is whole while the other is
/// made.
/// </summary>
/// <remarks>
/// A step changes parameters only when the last mirror is whole on all ranks. So of the mirrors that any survivor has, all have the latest
/// that any has seen through, and no more than <see cref="Redundancy.EverySteps"/> steps come after it. The training thread makes all
/// calls.
/// </remarks>
internal sealed class StateMirror(Redundancy redundancy) : IAsyncDisposable
{
    // Of the steps' time, where nobody says how often.
    private const double MaxTime = 0.02;

    private readonly MirroredStep[] mirrors = [new(), new()];
    private ProcessGroup? group;
    private Stripes? stripes;
    private MirrorLayout? layout;
    private Task? parityExchange;
    private int snapshotCount;
    private long dueStep;
    private long lastStart;
    private TimeSpan snapshotTime;

    // The state of all ranks that this generation has begun from, until a mirror of its own is whole.
    private IReadOnlyList<StateTensor> initialState = [];
    private long initialStep;

    // The per-rank state that this rank has brought to a recovery, until its new holders are known to have it.
    private IReadOnlyList<StateTensor> contributed = [];
    private long contributedStep;

    /// <summary>The step after which the latest mirror was begun.</summary>
    public long LastStep { get; private set; }

    /// <summary>Begins to mirror the state of a generation's ranks. Collective.</summary>
    public async Task StartGenerationAsync(ProcessGroup newGroup)
    {
        group = await newGroup.SplitAsync(0, newGroup.Rank).ConfigureAwait(false);
        stripes = new Stripes(newGroup.WorldSize, redundancy);
        (layout, snapshotCount, dueStep, snapshotTime) = (null, 0, 0, default);
    }

    /// <summary>Before a step: if it is time, copies what the steps before have led to, and begins to give it to other ranks.</summary>
    /// <param name="step">How many steps have been made.</param>
    /// <param name="state">Tells this rank's state.</param>
    public void SnapshotIfDue(long step, Func<IReadOnlyList<StateTensor>> state)
    {
        if (IsDue(step)) Snapshot(step, state);
    }

    /// <summary>Returns whether it is time for a mirror, which all ranks know alike.</summary>
    public bool IsDue(long step) => step >= dueStep;

    /// <summary>Like <see cref="SnapshotIfDue"/>, but whether it is time or not. Collective.</summary>
    public void Snapshot(long step, Func<IReadOnlyList<StateTensor>> state)
    {
        Wait();
        long start = Stopwatch.GetTimestamp();
        IReadOnlyList<StateTensor> localParts = state();
        SynchronizeSchedule(step, localParts, Stopwatch.GetElapsedTime(lastStart, start) / Math.Max(1, step - LastStep));
        (LastStep, lastStart) = (step, start);
        MirroredStep mirror = mirrors[snapshotCount++ % 2];
        mirror.CopyState(layout!, group!.Rank, stripes!, localParts);
        foreach (StateTensor part in localParts) part.Value.Dispose();
        parityExchange = Task.Factory.StartNew(
            () =>
            {
                mirror.ExchangeParity(group, stripes!, step);
                // Whoever goes on takes the memory of the mirror before this one.
                group.Barrier();
                snapshotTime = Stopwatch.GetElapsedTime(start);
            },
            CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
    }

    /// <summary>Before the state changes: returns when the mirror that is under way is whole.</summary>
    public void Wait()
    {
        if (parityExchange is null) return;
        parityExchange.Block();
        parityExchange = null;
        ReplaceInitialState([], -1);
    }

    /// <summary>Leaves the present generation, before its group is disposed, and keeps what the next one may need.</summary>
    public async Task EndGenerationAsync()
    {
        // What has ended it is known from the training.
        if (parityExchange is not null) await parityExchange.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        parityExchange = null;
        if (group is not null) await group.DisposeAsync().ConfigureAwait(false);
        group = null;
    }

    public async ValueTask DisposeAsync()
    {
        await EndGenerationAsync().ConfigureAwait(false);
        foreach (MirroredStep mirror in mirrors) mirror.Dispose();
        ReplaceInitialState([], -1);
    }

    /// <summary>Lets all ranks know the same: the layout, and when the next mirror is due.</summary>
    private void SynchronizeSchedule(long step, IReadOnlyList<StateTensor> localParts, TimeSpan stepTime)
    {
        double[] slowest = [layout is not null && layout.Fits(group!.Rank, localParts) ? 0 : 1, snapshotTime.TotalSeconds / stepTime.TotalSeconds];
        group!.AllReduce<double>(slowest, ReduceOperation.Max);
        if (slowest[0] > 0) (layout, snapshotCount) = (MirrorLayout.Create(group, localParts, stripes!), snapshotCount % 2);
        // The first ones touch their memory for the first time.
        dueStep = step + (redundancy.EverySteps ?? (snapshotCount < 4 ? 1 : (int)Math.Clamp(Math.Ceiling(slowest[1] / MaxTime), 1, int.MaxValue)));
    }

    /// <summary>Brings what can be had back to all ranks of a new generation. Collective.</summary>
    /// <param name="newGroup">The ranks.</param>
    /// <param name="live">
    /// What this rank has if the last generation made way for others; it counts if all of its ranks are there. Not to be used afterwards.
    /// </param>
    /// <returns>The state to go on from, which is valid until the first step has been made; null if all begin.</returns>
    public TrainingState? Recover(ProcessGroup newGroup, LiveState? live)
    {
        RankInventory[] inventories = newGroup.GatherObjects(new RankInventory(
            initialState.Count == 0 ? -1 : initialStep,
            [.. mirrors.Select(static mirror => mirror.Description).OfType<MirroredStep.Summary>()],
            live?.Step ?? -1, live?.Ranks ?? 0));
        RankInventory latest = inventories.MaxBy(static inventory => inventory.Live)!;
        bool isLiveComplete = latest.Live >= 0 && inventories.Count(inventory => inventory.Live == latest.Live) == latest.LiveRanks;
        long step = isLiveComplete ? latest.Live : inventories.Max(static inventory => inventory.Beginning);
        IReadOnlyList<StateTensor> parts = !isLiveComplete ? initialState : live?.Step == step ? live.Parts : [];
        if (step < 0)
        {
            // Where too many are lost for any step, the latest tells by what is missing.
            var held = inventories.Index()
                .SelectMany(static rank => rank.Item.Mirrors, static (rank, held) => (Place: rank.Index, Held: held))
                .GroupBy(static entry => entry.Held.Step, static (step, ranks) => (Step: step, Places: Places(ranks)))
                .Select(step => (step.Step, step.Places, Stripes: new Stripes(step.Places.Length, redundancy)))
                .OrderBy(static step => step.Stripes.CanRebuild(step.Places)).ThenBy(static step => step.Step)
                .LastOrDefault((-1, [], null!));
            MirroredStep? mirror = mirrors.FirstOrDefault(mirror => mirror.Description?.Step == held.Step);
            (step, parts) = (held.Step, mirror?.Recover(newGroup, held.Stripes, held.Places) ?? []);
        }

        if (contributedStep == step) parts = [.. parts, .. contributed];
        contributed = [.. parts.Where(static part => part.Placement.IsRankCopy)];
        contributedStep = step;
        TrainingState? state = SurvivingState.Exchange(newGroup, parts, step, backups: redundancy.Losses);
        // After the exchange this rank has the whole state, so it no longer needs the older mirrors.
        ReplaceInitialState([.. state?.InMemory ?? []], step);
        foreach (MirroredStep mirror in mirrors) mirror.Invalidate();
        return state;

        static int[] Places(IEnumerable<(int Place, MirroredStep.Summary Held)> ranks)
        {
            int[] places = [.. Enumerable.Repeat(-1, ranks.First().Held.Ranks)];
            foreach ((int place, MirroredStep.Summary held) in ranks) places[held.Rank] = place;
            return places;
        }
    }

    /// <summary>Waits until all ranks have recovered, and frees the state that has moved to others. Collective.</summary>
    public void ConfirmRecovery(ProcessGroup newGroup)
    {
        newGroup.Barrier();
        StateMemory.Release(contributed, initialState);
        contributed = [];
    }

    private void ReplaceInitialState(IReadOnlyList<StateTensor> state, long step)
    {
        StateMemory.Release(initialState, [.. state, .. contributed]);
        (initialState, initialStep) = (state, step);
    }

    /// <param name="Beginning">The step from which the rank was to go on with all ranks' state; -1 if it has none.</param>
    /// <param name="Mirrors">What it has of former steps.</param>
    /// <param name="Live">The step after which the rank's generation made way for others; -1 if a loss has ended it.</param>
    /// <param name="LiveRanks">How many ranks it had.</param>
    private sealed record RankInventory(long Beginning, MirroredStep.Summary[] Mirrors, long Live, int LiveRanks);
}
