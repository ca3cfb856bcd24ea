using System.Diagnostics;
using Skein.Collectives.Primitives;
using Skein.Training.Checkpointing;

namespace Skein.Training.Elastic;

/// <summary>
/// Backs up each rank's training state in other ranks' memory, so that sharded state survives the loss of ranks without a checkpoint (Wang
/// et al. 2023, "Gemini"). Such a backup is called a mirror. The training thread makes all calls.
/// </summary>
/// <remarks>
/// One mirror is made and used as follows:
/// <list type="number">
/// <item>Before a step, each rank copies its state into a buffer (<see cref="Snapshot"/>).</item>
/// <item>During the forward and backward pass, the ranks exchange copies or parity of these buffers, on a separate process group.</item>
/// <item>The optimizer update waits until the mirror is complete on all ranks (<see cref="Wait"/>).</item>
/// <item>After a failure, the survivors rebuild the lost ranks' buffers, and all ranks go back to that step (<see cref="Recover"/>).</item>
/// </list>
/// Two buffers alternate, so one mirror is complete while the next is built. Because of the wait, all survivors have the latest mirror that
/// any of them has trained past, and at most <see cref="Redundancy.EverySteps"/> steps come after it.
/// <para>
/// A generation is a period with one set of ranks. A new one needs no mirror in two cases. If the last generation only paused to admit
/// ranks, all its ranks still have their latest (<em>live</em>) state. If it failed before its first mirror was complete, the ranks still
/// have the full (<em>initial</em>) state that it started from.
/// </para>
/// </remarks>
internal sealed class StateMirror(Redundancy redundancy) : IAsyncDisposable
{
    // The fraction of the training time that mirrors may take, unless the user sets their interval.
    private const double MaxTimeFraction = 0.02;

    // The first snapshots touch their memory for the first time, so their duration does not set the interval.
    private const int WarmupSnapshots = 4;

    private readonly MirroredStep[] mirrors = [new(), new()];
    private ProcessGroup? group;
    private Stripes? stripes;
    private MirrorLayout? layout;
    private Task? parityExchange;
    private int snapshotCount;
    private long dueStep;
    private long lastSnapshotTimestamp;
    private TimeSpan snapshotTime;

    // The full state that the current ranks started from, retained until their first mirror is complete.
    private IReadOnlyList<StateTensor> initialState = [];
    private long initialStep;

    // The per-rank state, such as compression residuals, that this rank has sent in a recovery. It is retained until ConfirmRecovery,
    // because another failure may interrupt the recovery before the new holders have it.
    private IReadOnlyList<StateTensor> contributed = [];
    private long contributedStep;

    /// <summary>The step of the latest snapshot.</summary>
    public long LastStep { get; private set; }

    /// <summary>Prepares to mirror the state of a new generation (a period with one set of ranks). Collective.</summary>
    public async Task StartGenerationAsync(ProcessGroup newGroup)
    {
        group = await newGroup.SplitAsync(0, newGroup.Rank).ConfigureAwait(false);
        stripes = new Stripes(newGroup.WorldSize, redundancy);
        layout = null;
        snapshotCount = 0;
        dueStep = 0;
        snapshotTime = default;
    }

    /// <summary>Calls <see cref="Snapshot"/> if a mirror is due. Call it before a step.</summary>
    /// <param name="step">The number of completed steps.</param>
    /// <param name="state">Returns this rank's state tensors.</param>
    public void SnapshotIfDue(long step, Func<IReadOnlyList<StateTensor>> state)
    {
        if (IsDue(step)) Snapshot(step, state);
    }

    /// <summary>Returns whether a mirror is due; the same on all ranks.</summary>
    public bool IsDue(long step) => step >= dueStep;

    /// <summary>Copies this rank's state, and starts to send it to other ranks in the background. Collective.</summary>
    public void Snapshot(long step, Func<IReadOnlyList<StateTensor>> state)
    {
        Wait();
        long start = Stopwatch.GetTimestamp();
        IReadOnlyList<StateTensor> localParts = state();
        SynchronizeSchedule(step, localParts, Stopwatch.GetElapsedTime(lastSnapshotTimestamp, start) / Math.Max(1, step - LastStep));
        LastStep = step;
        lastSnapshotTimestamp = start;
        MirroredStep mirror = mirrors[snapshotCount++ % 2];
        mirror.CopyState(layout!, group!.Rank, stripes!, localParts);
        foreach (StateTensor part in localParts) part.Value.Dispose();
        parityExchange = Task.Factory.StartNew(
            () =>
            {
                mirror.ExchangeParity(group, stripes!, step);
                // A rank that continues will overwrite the previous mirror, so this one must be complete on all ranks.
                group.Barrier();
                snapshotTime = Stopwatch.GetElapsedTime(start);
            },
            CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
    }

    /// <summary>Waits until the pending mirror is complete. Call it before the optimizer changes the state.</summary>
    public void Wait()
    {
        if (parityExchange is null) return;
        parityExchange.Block();
        parityExchange = null;
        ReplaceInitialState([], -1);
    }

    /// <summary>
    /// Disposes the mirror's process group, but retains the backups for the next generation. Call it before disposing the main group.
    /// </summary>
    public async Task EndGenerationAsync()
    {
        // Training has already reported any failure that has ended the exchange.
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

    /// <summary>Gives all ranks of a new generation the latest state that can be recovered. Collective.</summary>
    /// <param name="newGroup">The new generation's process group.</param>
    /// <param name="live">
    /// This rank's latest state, if the last generation only paused for new ranks. The caller must not use it afterwards.
    /// </param>
    /// <returns>The state to continue from, which is valid until the first step is complete; null if no rank has any.</returns>
    public TrainingState? Recover(ProcessGroup newGroup, LiveState? live)
    {
        var localInventory = new RankInventory(
            Beginning: initialState.Count == 0 ? -1 : initialStep,
            Mirrors: [.. mirrors.Select(static mirror => mirror.Description).OfType<MirroredStep.Summary>()],
            Live: live?.Step ?? -1, LiveRanks: live?.Ranks ?? 0);
        RankInventory[] inventories = newGroup.GatherObjects(localInventory);
        (long step, IReadOnlyList<StateTensor> parts) = RecoverParts(newGroup, inventories, live);

        // An interrupted recovery of the same step may not have delivered this rank's per-rank state.
        if (contributedStep == step) parts = [.. parts, .. contributed];
        contributed = [.. parts.Where(static part => part.Placement.IsRankCopy)];
        contributedStep = step;
        TrainingState? state = SurvivingState.Exchange(newGroup, parts, step, backups: redundancy.Losses);

        // After the exchange this rank has the full state, so it no longer needs the older mirrors.
        ReplaceInitialState([.. state?.InMemory ?? []], step);
        foreach (MirroredStep mirror in mirrors) mirror.Invalidate();
        return state;
    }

    /// <summary>Waits until all ranks have recovered, and frees the state that has moved to other ranks. Collective.</summary>
    public void ConfirmRecovery(ProcessGroup newGroup)
    {
        newGroup.Barrier();
        StateMemory.Release(contributed, initialState);
        contributed = [];
    }

    /// <summary>Returns each former rank's number in the new group, or -1 if it is lost, given the survivors of one mirror.</summary>
    private static int[] MapToNewRanks(IEnumerable<(int NewRank, MirroredStep.Summary Mirror)> survivors)
    {
        int[] newRanks = [.. Enumerable.Repeat(-1, survivors.First().Mirror.Ranks)];
        foreach ((int newRank, MirroredStep.Summary mirror) in survivors) newRanks[mirror.Rank] = newRank;
        return newRanks;
    }

    /// <summary>Chooses the step to continue from, and returns this rank's tensors of that step. Collective.</summary>
    private (long Step, IReadOnlyList<StateTensor> Parts) RecoverParts(ProcessGroup newGroup, RankInventory[] inventories, LiveState? live)
    {
        // First choice: all ranks of the last generation are here with their latest state, so no step is lost.
        RankInventory latest = inventories.MaxBy(static inventory => inventory.Live)!;
        bool isLiveComplete = latest.Live >= 0 && inventories.Count(inventory => inventory.Live == latest.Live) == latest.LiveRanks;
        if (isLiveComplete) return (latest.Live, live?.Step == latest.Live ? live.Parts : []);

        // Second choice: the last generation ended before its first mirror, so a rank still has the full state that it started from.
        long latestInitialStep = inventories.Max(static inventory => inventory.Beginning);
        if (latestInitialStep >= 0) return (latestInitialStep, initialState);

        // Third choice: the latest mirror that can be rebuilt. If none can, the latest one is used, and restoring it names what is missing.
        var chosen = inventories.Index()
            .SelectMany(static rank => rank.Item.Mirrors, static (rank, mirror) => (NewRank: rank.Index, Mirror: mirror))
            .GroupBy(static survivor => survivor.Mirror.Step, static (step, survivors) => (Step: step, NewRanks: MapToNewRanks(survivors)))
            .Select(backup => (backup.Step, backup.NewRanks, Stripes: new Stripes(backup.NewRanks.Length, redundancy)))
            .OrderBy(static backup => backup.Stripes.CanRebuild(backup.NewRanks)).ThenBy(static backup => backup.Step)
            .LastOrDefault((-1, [], null!));
        MirroredStep? localMirror = mirrors.FirstOrDefault(mirror => mirror.Description?.Step == chosen.Step);
        return (chosen.Step, localMirror?.Recover(newGroup, chosen.Stripes, chosen.NewRanks) ?? []);
    }

    /// <summary>Updates the layout if any rank's tensors have changed, and schedules the next mirror by the slowest rank.</summary>
    private void SynchronizeSchedule(long step, IReadOnlyList<StateTensor> localParts, TimeSpan stepTime)
    {
        bool layoutFits = layout is not null && layout.Fits(group!.Rank, localParts);
        // One all-reduce tells whether any rank's tensors have changed, and how many steps' time a mirror takes on the slowest rank.
        double[] maxima = [layoutFits ? 0 : 1, snapshotTime.TotalSeconds / stepTime.TotalSeconds];
        group!.AllReduce<double>(maxima, ReduceOperation.Max);
        bool needsNewLayout = maxima[0] > 0;
        double costInSteps = maxima[1];
        if (needsNewLayout)
        {
            layout = MirrorLayout.Create(group, localParts, stripes!);
            // The warm-up restarts, and the two buffers keep alternating.
            snapshotCount %= 2;
        }

        int interval = snapshotCount < WarmupSnapshots ? 1 : (int)Math.Clamp(Math.Ceiling(costInSteps / MaxTimeFraction), 1, int.MaxValue);
        dueStep = step + (redundancy.EverySteps ?? interval);
    }

    private void ReplaceInitialState(IReadOnlyList<StateTensor> state, long step)
    {
        StateMemory.Release(initialState, [.. state, .. contributed]);
        initialState = state;
        initialStep = step;
    }

    /// <summary>The states that one rank can offer for a recovery, as it sends them to the others.</summary>
    /// <param name="Beginning">The step of the full state that the rank's generation started from; -1 if it no longer has that.</param>
    /// <param name="Mirrors">The rank's complete mirrors.</param>
    /// <param name="Live">The step after which the rank's generation paused for new ranks; -1 if a failure ended it.</param>
    /// <param name="LiveRanks">The world size of that generation.</param>
    private sealed record RankInventory(long Beginning, MirroredStep.Summary[] Mirrors, long Live, int LiveRanks);
}
