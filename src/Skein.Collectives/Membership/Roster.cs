namespace Skein.Collectives.Membership;

/// <summary>
/// Tracks in the rendezvous store which processes have joined a job or exited, for launchers and coordinators. If a join races with an exit
/// report, the first write wins.
/// </summary>
/// <remarks>
/// The methods form two groups:
/// <list type="bullet">
/// <item>In a job of fixed size, each rank has one entry, which says either "joined" (<see cref="EnterAsync"/>) or "exited before joining"
/// (<see cref="ReportGoneAsync"/>). <see cref="AwaitAsync"/> and <see cref="HasJoinedAsync"/> read it, so that nobody waits for a rank that
/// will never come.</item>
/// <item>In an elastic job, ranks are renumbered whenever the members change. A process is therefore identified by the fixed number that
/// its launcher gave it, and by its restart count. Launchers record each start (<see cref="CountStartAsync"/>) and exit
/// (<see cref="ReportEndedAsync"/>).</item>
/// </list>
/// </remarks>
internal static class Roster
{
    private const string HeldState = "held";

    /// <summary>
    /// Reports that <paramref name="rank"/> exited before joining, so that ranks waiting for it fail immediately. Has no effect if it has
    /// joined.
    /// </summary>
    /// <param name="store">The job's store.</param>
    /// <param name="jobId">The job's name.</param>
    /// <param name="rank">The rank that ended.</param>
    /// <param name="reason">How the process exited, phrased to follow its name in a message.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    public static Task ReportGoneAsync(Store store, string jobId, int rank, string reason, CancellationToken cancellationToken = default) =>
        Generation.ReportGoneAsync(store, jobId, rank, reason, cancellationToken);

    /// <summary>
    /// Marks a rank as joined in the rendezvous store; a coordinator calls it when a process registers. An existing entry for the rank is
    /// never overwritten.
    /// </summary>
    /// <param name="store">The job's store.</param>
    /// <param name="jobId">The job's name.</param>
    /// <param name="rank">The rank.</param>
    /// <param name="process">A description of the process, for messages.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <returns>Null on success, or the exit reason if the launcher has already reported that rank as exited.</returns>
    public static async Task<string?> EnterAsync(
        Store store, string jobId, int rank, string process, CancellationToken cancellationToken = default)
    {
        long number = await Generation.ReadCurrentNumberAsync(store, jobId, cancellationToken).ConfigureAwait(false);
        bool hasEntered = await Generation.TryEnterAsync(
            store, jobId, number, rank, Encoding.UTF8.GetBytes(process), cancellationToken).ConfigureAwait(false);
        if (hasEntered) return null;
        return await Generation.AwaitEntryAsync(store, jobId, rank, TimeSpan.Zero, cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Waits until a rank has joined or is reported to have exited without joining.</summary>
    /// <param name="store">The job's store.</param>
    /// <param name="jobId">The job's name.</param>
    /// <param name="rank">The rank.</param>
    /// <param name="timeout">The longest wait.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <returns>Null if the rank has joined; otherwise the reason why its process exited.</returns>
    /// <exception cref="CollectiveTimeoutException">Neither was known in time.</exception>
    public static Task<string?> AwaitAsync(
        Store store, string jobId, int rank, TimeSpan timeout, CancellationToken cancellationToken = default) =>
        Generation.AwaitEntryAsync(store, jobId, rank, timeout, cancellationToken);

    /// <summary>Returns whether <paramref name="rank"/> has joined the job.</summary>
    public static Task<bool> HasJoinedAsync(Store store, string jobId, int rank, CancellationToken cancellationToken = default) =>
        Generation.HasEnteredAsync(store, jobId, rank, cancellationToken);

    /// <summary>Reports that a process of an elastic job has exited, so that no rank waits for it.</summary>
    /// <param name="store">The job's store.</param>
    /// <param name="jobId">The job's name.</param>
    /// <param name="process">The process's number from its launcher.</param>
    /// <param name="restarts">The process's restart count.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    public static Task ReportEndedAsync(
        Store store, string jobId, int process, int restarts, CancellationToken cancellationToken = default)
    {
        return store.SetAsync(
            EndedKey(jobId, process), Encoding.UTF8.GetBytes(restarts.ToString(CultureInfo.InvariantCulture)), cancellationToken);
    }

    /// <summary>Registers a new start of an elastic job's process, by any launcher, and marks its previous incarnation as exited.</summary>
    /// <param name="store">The job's store.</param>
    /// <param name="jobId">The job's name.</param>
    /// <param name="process">The process's number from its launcher.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <returns>The process's restart count.</returns>
    public static async Task<int> CountStartAsync(Store store, string jobId, int process, CancellationToken cancellationToken = default)
    {
        string key = string.Create(CultureInfo.InvariantCulture, $"{jobId}/started/{process}");
        int restarts = (int)await store.AddAsync(key, 1, cancellationToken).ConfigureAwait(false) - 1;
        if (restarts > 0) await ReportEndedAsync(store, jobId, process, restarts - 1, cancellationToken).ConfigureAwait(false);
        return restarts;
    }

    /// <summary>
    /// Returns an elastic job's current processes, each with its number and restart count; empty before the first generation.
    /// </summary>
    public static async Task<IReadOnlyList<(int Process, int Restarts)>> ProcessesAsync(
        Store store, string jobId, CancellationToken cancellationToken = default)
    {
        // A generation, a period with one set of ranks, lists its ranks only when its rendezvous is complete. Find the latest such list.
        long current = await Generation.ReadCurrentNumberAsync(store, jobId, cancellationToken).ConfigureAwait(false);
        for (long number = current; number >= 0; number--)
        {
            string key = Generation.OutcomeKey(Generation.NameOf(jobId, number));
            if (await store.TryReadAsync(key, cancellationToken).ConfigureAwait(false) is not { } ranks) continue;
            return [.. Entrant.ParseRoster(ranks).Select(static rank => rank.Id)];
        }

        return [];
    }

    /// <summary>Returns whether the process with this restart count has exited, given the value of its <see cref="EndedKey"/>.</summary>
    internal static bool HasEnded(string? text, int restarts) =>
        text is not null && long.Parse(text, CultureInfo.InvariantCulture) >= restarts;

    /// <summary>Records whether a process holds the job's latest state. One that never reports is assumed to hold it.</summary>
    internal static Task ReportStateAsync(Store store, string jobId, int process, bool isHeld) =>
        store.SetAsync(StateKey(jobId, process), Encoding.UTF8.GetBytes(isHeld ? HeldState : "lacking"));

    /// <summary>Returns whether any of these processes holds the job's latest state.</summary>
    internal static async Task<bool> AnyHoldsStateAsync(Store store, string jobId, int[] processes, CancellationToken cancellationToken)
    {
        string[] keys = Array.ConvertAll(processes, process => StateKey(jobId, process));
        string?[] states = await store.ReadAllAsync(keys, cancellationToken).ConfigureAwait(false);
        return states.Any(static state => state is null or HeldState);
    }

    /// <summary>Returns the key whose value is the restart count with which a process has last exited.</summary>
    internal static string EndedKey(string jobId, int process) => string.Create(CultureInfo.InvariantCulture, $"{jobId}/ended/{process}");

    private static string StateKey(string jobId, int process) => string.Create(CultureInfo.InvariantCulture, $"{jobId}/state/{process}");
}
