using System.Globalization;
using System.Text;

namespace Skein.Collectives.Rendezvous;

/// <summary>
/// Reads what a launcher, or a coordinator, has to know of a job whose ranks are in its store, and writes what it has to tell. Whether a
/// process has joined as a rank, or had ended before, is decided by whoever writes first.
/// </summary>
public static class Roster
{
    /// <summary>Lets those who wait for <paramref name="rank"/> end at once, unless it has joined.</summary>
    /// <param name="store">The job's store.</param>
    /// <param name="jobId">The job's name.</param>
    /// <param name="rank">The rank that ended.</param>
    /// <param name="reason">How it ended, to follow its name in a sentence.</param>
    /// <param name="cancellationToken">Gives up.</param>
    public static Task ReportGoneAsync(Store store, string jobId, int rank, string reason, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(store);
        return Generation.EnterGoneAsync(store, jobId, rank, reason, cancellationToken);
    }

    /// <summary>Enters a process as a rank, for a coordinator with which it has registered. It takes no other process's place.</summary>
    /// <param name="store">The job's store.</param>
    /// <param name="jobId">The job's name.</param>
    /// <param name="rank">The rank.</param>
    /// <param name="process">The process, in words.</param>
    /// <param name="cancellationToken">Gives up.</param>
    /// <returns>Null; or how the process ended that was to be that rank, if its launcher has reported that before.</returns>
    public static async Task<string?> EnterAsync(
        Store store, string jobId, int rank, string process, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(store);
        long number = await Generation.CurrentAsync(store, jobId, cancellationToken).ConfigureAwait(false);
        bool isIn = await Generation.TryEnterAsync(
            store, jobId, number, rank, Encoding.UTF8.GetBytes(process), cancellationToken).ConfigureAwait(false);
        return isIn ? null : await Generation.AwaitAsync(store, jobId, rank, TimeSpan.Zero, cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Waits until a process has joined as a rank, or is reported to have ended before.</summary>
    /// <param name="store">The job's store.</param>
    /// <param name="jobId">The job's name.</param>
    /// <param name="rank">The rank.</param>
    /// <param name="timeout">The longest wait.</param>
    /// <param name="cancellationToken">Gives up.</param>
    /// <returns>Null when it has joined; else how it ended.</returns>
    /// <exception cref="CollectiveTimeoutException">Neither was known in time.</exception>
    public static Task<string?> AwaitAsync(
        Store store, string jobId, int rank, TimeSpan timeout, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(store);
        return Generation.AwaitAsync(store, jobId, rank, timeout, cancellationToken);
    }

    /// <summary>Lets an elastic job know that one of its processes has ended, so that nobody waits for it.</summary>
    /// <param name="store">The job's store.</param>
    /// <param name="jobId">The job's name.</param>
    /// <param name="process">The number that it was started with.</param>
    /// <param name="restarts">How many processes had that number before it.</param>
    /// <param name="cancellationToken">Gives up.</param>
    public static Task ReportEndedAsync(
        Store store, string jobId, int process, int restarts, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(store);
        return store.SetAsync(
            EndedKey(jobId, process), Encoding.UTF8.GetBytes(restarts.ToString(CultureInfo.InvariantCulture)), cancellationToken);
    }

    /// <summary>
    /// Counts a process of an elastic job that is about to be started, by whichever launcher: the one that had its number before has ended.
    /// </summary>
    /// <param name="store">The job's store.</param>
    /// <param name="jobId">The job's name.</param>
    /// <param name="process">The number that it is started with.</param>
    /// <param name="cancellationToken">Gives up.</param>
    /// <returns>How many processes had that number before it.</returns>
    public static async Task<int> CountStartAsync(Store store, string jobId, int process, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(store);
        string key = string.Create(CultureInfo.InvariantCulture, $"{jobId}/started/{process}");
        int before = (int)await store.AddAsync(key, 1, cancellationToken).ConfigureAwait(false) - 1;
        if (before > 0) await ReportEndedAsync(store, jobId, process, before - 1, cancellationToken).ConfigureAwait(false);
        return before;
    }

    /// <summary>
    /// Returns which processes are an elastic job's ranks at present, by their number and how many had it before; none before its first
    /// generation.
    /// </summary>
    public static async Task<IReadOnlyList<(int Process, int Restarts)>> ProcessesAsync(
        Store store, string jobId, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(store);
        for (long number = await Generation.CurrentAsync(store, jobId, cancellationToken).ConfigureAwait(false); number >= 0; number--)
        {
            string key = Generation.OutcomeKey(Generation.NameOf(jobId, number));
            if (await store.TryReadAsync(key, cancellationToken).ConfigureAwait(false) is not { } ranks) continue;
            return [.. Entrant.ReadAll(ranks).Select(static rank => (rank.Process, rank.Restarts))];
        }

        return [];
    }

    /// <summary>Tells by the text at <see cref="EndedKey"/> whether the process has ended that came after so many of its number.</summary>
    internal static bool HasEnded(string? text, int restarts) =>
        text is not null && long.Parse(text, CultureInfo.InvariantCulture) >= restarts;

    /// <summary>Tells whether <paramref name="rank"/> has joined the job.</summary>
    public static Task<bool> HasJoinedAsync(Store store, string jobId, int rank, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(store);
        return Generation.HasEnteredAsync(store, jobId, rank, cancellationToken);
    }

    internal static string EndedKey(string jobId, int process) => string.Create(CultureInfo.InvariantCulture, $"{jobId}/ended/{process}");
}
