using System.Diagnostics;
using Skein.Collectives.Primitives;

namespace Skein.Workloads.Scheduling;

/// <summary>
/// Runs independent fits side by side, each on the next free team or thread, and gives every rank each result as soon as it exists. The
/// fits run in the background while the ranks exchange heartbeats, so one may take longer than a collective waits. Not thread-safe.
/// </summary>
/// <remarks>
/// Every rank learns which fits have finished, and computes the same assignments from that information. No single rank hands out the fits,
/// so scheduling has no single point of failure.
/// </remarks>
internal sealed class FitScheduler
{
    // A free team waits for its next fit until the busy ranks send a heartbeat. Each takes a millisecond or so from their own fits.
    private const double ShortestPause = 0.025, LongestPause = 0.5, PauseShare = 0.05;

    private readonly Dictionary<string, byte[]> results = [];
    private readonly HashSet<string> begun = [];
    private readonly List<RunningFit> running = [];
    private int threads;

    /// <summary>
    /// Whether it outlives its process group, in an elastic job. A fit on a single rank then continues while the job recovers, so a lost
    /// worker costs only its own fits. The owner must call <see cref="CancelAll"/> at the end.
    /// </summary>
    public bool OutlivesGroup { get; init; }

    /// <summary>Returns a result that all ranks have, or null.</summary>
    public byte[]? Find(string name) => results.GetValueOrDefault(name);

    /// <summary>Takes a result from a checkpoint.</summary>
    public void Add(string name, byte[] result) => results[name] = result;

    /// <summary>Returns whether a fit had started on any rank when <see cref="Complete"/> last returned.</summary>
    public bool HasBegun(string name) => begun.Contains(name);

    /// <summary>Waits for some fits of a queue, and fills any free teams with the others. Collective.</summary>
    /// <param name="queue">The fits.</param>
    /// <param name="needed">The names of those to wait for.</param>
    /// <param name="stopping">Ends the wait on all ranks.</param>
    /// <returns>The results of the needed fits; null if any rank was stopped first.</returns>
    public byte[][]? Complete(FitQueue queue, IReadOnlyList<string> needed, CancellationToken stopping)
    {
        threads = get_num_threads();
        var sinceResult = Stopwatch.StartNew();
        while (true)
        {
            int known = results.Count;
            CollectFinished();
            var board = FitBoard.Gather(queue.Teams.Everyone, Report(queue, stopping));
            ShareResults(queue, board);
            if (!board.IsStopping) StartFits(queue, needed, board, stopping);
            if (needed.All(results.ContainsKey)) return [.. needed.Select(name => results[name])];
            if (board.IsStopping) return null;

            if (results.Count > known) sinceResult.Restart();
            TimeSpan pause = ChoosePause(sinceResult.Elapsed, queue.Teams.Everyone.Timeout);
            // An idle rank waits in the next heartbeat instead.
            if (running.Count > 0) Task.WaitAny([.. running.Select(static fit => fit.Task)], pause);
        }
    }

    /// <summary>Returns the time until the next heartbeat. It grows with the fits, so it delays none by more than a small share.</summary>
    /// <param name="sinceResult">The time since a fit last ended.</param>
    /// <param name="timeout">The time that the idle ranks wait for a heartbeat.</param>
    public static TimeSpan ChoosePause(TimeSpan sinceResult, TimeSpan timeout)
    {
        double longest = Math.Clamp(timeout.TotalSeconds / 4, ShortestPause, LongestPause);
        return TimeSpan.FromSeconds(Math.Clamp(PauseShare * sinceResult.TotalSeconds, ShortestPause, longest));
    }

    /// <summary>Ends the fits that cannot outlive the process group, and frees what the fits read once the others have ended too.</summary>
    public void Leave(Action free)
    {
        Cancel(fit => !OutlivesGroup || fit.NeedsPeers);
        if (running.Count == 0) free();
        else _ = Task.WhenAll(running.Select(static fit => fit.Task)).ContinueWith(_ => free(), TaskScheduler.Default);
    }

    /// <summary>Ends all running fits, and discards their results.</summary>
    public void CancelAll() => Cancel(static _ => true);

    private void Cancel(Predicate<RunningFit> isChosen)
    {
        List<RunningFit> chosen = running.FindAll(isChosen);
        running.RemoveAll(isChosen);
        foreach (RunningFit fit in chosen) fit.Stop.Cancel();
        foreach (RunningFit fit in chosen) End(fit);
    }

    private void CollectFinished()
    {
        foreach (RunningFit fit in running.FindAll(static fit => fit.Task.IsCompleted))
        {
            running.Remove(fit);
            End(fit);
            byte[] result = fit.Task.Block();
            if (fit.IsLeader) results[fit.Name] = result;
        }
    }

    private void End(RunningFit fit)
    {
        Task.WhenAny(fit.Task).Block();
        fit.Stop.Dispose();
        // The fit has also set the default of all threads that start later.
        set_num_threads(threads);
    }

    private RankReport Report(FitQueue queue, CancellationToken stopping)
    {
        FitState[] states = [.. queue.Fits.Select(fit => FindState(fit.Name))];
        int busy = Math.Min(threads, running.Sum(static fit => fit.Threads));
        return new(states, threads, busy, stopping.IsCancellationRequested, IsLate: queue.Budget.Used >= 1);
    }

    private FitState FindState(string name)
    {
        if (results.ContainsKey(name)) return FitState.Done;
        return running.Exists(fit => fit.Name == name) ? FitState.Running : FitState.None;
    }

    private void ShareResults(FitQueue queue, FitBoard board)
    {
        foreach ((int index, ScheduledFit fit) in queue.Fits.Index())
        {
            if (board.FindSender(index) is not { } sender) continue;
            results[fit.Name] = queue.Teams.Everyone.BroadcastBytes(Find(fit.Name), sender);
        }
    }

    private void StartFits(FitQueue queue, IReadOnlyList<string> needed, FitBoard board, CancellationToken stopping)
    {
        FitTeams teams = queue.Teams;
        ScheduledFit[] waiting = [.. queue.Fits.Where((_, index) => !board.HasBegun(index))];
        begun.Clear();
        begun.UnionWith(queue.Fits.Except(waiting).Select(static fit => fit.Name));
        double waitingCost = waiting.Sum(static fit => fit.Cost);
        foreach (ScheduledFit fit in waiting)
        {
            // Where only one fit can run at a time, starting it early would just compete with the caller's own work.
            int places = fit.IsSingleThreaded ? board.Threads : teams.Count;
            bool mayStartEarly = places > 1 && !board.IsLate;
            if (!mayStartEarly && !needed.Contains(fit.Name)) continue;
            int? firstRank = fit.IsSingleThreaded ? board.ReserveThread() : board.ReserveTeam(teams.Size);
            if (firstRank is null) continue;

            TimeBudget budget = queue.Budget.Take(Math.Min(1, places * fit.Cost / waitingCost));
            waitingCost -= fit.Cost;
            begun.Add(fit.Name);
            if (teams.IsWhole && !fit.IsSingleThreaded) RunOnAll(fit, new(teams.Everyone, budget, stopping));
            else Start(fit, teams, firstRank.Value, budget);
        }
    }

    // The fit's own collectives serve as heartbeats, and leave its result on every rank.
    private void RunOnAll(ScheduledFit fit, FitSlot slot)
    {
        byte[] result = fit.Run(slot);
        bool[] areStopped = SharedReading.Of(slot.Team).Concat(slot.Stopping.IsCancellationRequested);
        if (!areStopped.Contains(true)) results[fit.Name] = result;
    }

    private void Start(ScheduledFit fit, FitTeams teams, int firstRank, TimeBudget budget)
    {
        int ranks = fit.IsSingleThreaded ? 1 : teams.Size;
        int member = teams.Everyone.Rank - firstRank;
        if (member < 0 || member >= ranks) return;

        int ownThreads = fit.IsSingleThreaded ? 1 : threads;
        var stop = new CancellationTokenSource();
        Task<byte[]> task = Task.Factory.StartNew(Run, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
        running.Add(new(fit.Name, task, stop, ownThreads, IsLeader: member == 0, NeedsPeers: ranks > 1));

        byte[] Run()
        {
            // The first call on a thread applies the default, which would otherwise replace this setting later.
            _ = get_num_threads();
            set_num_threads(ownThreads);
            if (fit.IsSingleThreaded) return fit.Run(new(null, budget, stop.Token));
            if (ranks > 1) return fit.Run(new(teams.Own, budget, stop.Token));
            using var alone = FitTeams.CreateAlone();
            return fit.Run(new(alone.Own, budget, stop.Token));
        }
    }

    private sealed record RunningFit(
        string Name, Task<byte[]> Task, CancellationTokenSource Stop, int Threads, bool IsLeader, bool NeedsPeers);
}
