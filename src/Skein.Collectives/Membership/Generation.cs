using System.Diagnostics;
using System.Globalization;
using System.Text;

namespace Skein.Collectives.Rendezvous;

/// <summary>
/// One forming of a job's group: every rank enters its address in the store, and the generation is formed when all have. A rank
/// may find itself entered already, by an earlier membership or by a process that is gone. It then opens the next generation,
/// to which whoever still waits in this one moves: so survivors of a loss and newcomers meet. How a generation ended is decided
/// once, by the first compare-and-set, so that all its ranks see it alike. The last rank to enter publishes all addresses with that
/// outcome, so that each of the others reads one key.
/// </summary>
/// <param name="Name">Sets its keys in the store apart from those of other generations.</param>
/// <param name="Number">From 0; one more whenever a rank enters anew.</param>
/// <param name="Addresses">Where the ranks are, in their order.</param>
internal sealed record Generation(string Name, long Number, RankAddress[] Addresses)
{
    /// <summary>The numbers that the ranks' processes were started with: the ranks themselves, but in an elastic job.</summary>
    public int[] Processes { get; init; } = [.. Enumerable.Range(0, Addresses.Length)];

    // In place of an address, before the reason: no process has that rank any more, or ever will.
    private const string Gone = "gone:";
    private const string Formed = "formed\n";
    private const string Superseded = "superseded by rank ";

    /// <summary>Returns the generation that a roster describes.</summary>
    public static Generation Create(string jobName, long number, Entrant[] ranks) =>
        new(NameOf(jobName, number), number, Array.ConvertAll(ranks, static rank => rank.Address))
        {
            Processes = Array.ConvertAll(ranks, static rank => rank.Process),
        };

    /// <summary>Enters a rank and waits until all are there.</summary>
    /// <param name="store">The job's.</param>
    /// <param name="jobName">The job's name, of its own in a store that outlives jobs.</param>
    /// <param name="rank">This one.</param>
    /// <param name="worldSize">The number of ranks.</param>
    /// <param name="address">Where this rank listens.</param>
    /// <param name="timeout">The longest wait.</param>
    /// <param name="cancellationToken">Gives up.</param>
    /// <exception cref="MissingRankException">A rank did not come in time.</exception>
    /// <exception cref="PeerLostException">A rank will not come, as the launcher knows.</exception>
    /// <exception cref="RendezvousException">Another process has entered as this rank meanwhile.</exception>
    public static async Task<Generation> JoinAsync(
        Store store, string jobName, int rank, int worldSize, RankAddress address, TimeSpan timeout, CancellationToken cancellationToken)
    {
        long start = Stopwatch.GetTimestamp();
        while (true)
        {
            long number = await EnterAsync(store, jobName, rank, address, cancellationToken).ConfigureAwait(false);
            string name = NameOf(jobName, number);
            bool isLast = await store.AddAsync(ArrivalsKey(name), 1, cancellationToken).ConfigureAwait(false) == worldSize;
            TimeSpan remaining = timeout - Stopwatch.GetElapsedTime(start);
            string outcome;
            try
            {
                if (isLast) await PublishRosterAsync(store, name, rank, worldSize, cancellationToken).ConfigureAwait(false);
                outcome = await AwaitOutcomeAsync(
                    store, name, worldSize, remaining > TimeSpan.Zero ? remaining : TimeSpan.Zero, cancellationToken).ConfigureAwait(false);
            }
            catch (Exception error) when (error is MissingRankException or OperationCanceledException)
            {
                // Nobody is to form a group with a rank that has given up.
                await TrySetOutcomeAsync(store, name, $"{Superseded}{rank}", CancellationToken.None).ConfigureAwait(false);
                throw;
            }

            if (outcome.StartsWith(Formed, StringComparison.Ordinal))
            {
                Entrant[] ranks = Entrant.ParseRoster(outcome.AsSpan(Formed.Length));
                // With a longer roster, rank 0's failure detector finds the world sizes that differ, and tells every rank.
                if (ranks.Length >= worldSize) return Create(jobName, number, ranks[..worldSize]);
                throw await ReportWorldSizeAsync(store, name, rank, worldSize, cancellationToken).ConfigureAwait(false);
            }

            if (!outcome.StartsWith(Superseded, StringComparison.Ordinal))
            {
                throw new PeerLostException($"{outcome} before it joined the job");
            }

            if (outcome == $"{Superseded}{rank}")
            {
                throw new RendezvousException(
                    $"another process joined the job as rank {rank} while this one was waiting: each process needs a unique rank");
            }

            // The rank that ended this generation may not have opened the next one yet, or may never do so.
            await OpenAsync(store, jobName, number + 1, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>
    /// Enters a process as a rank, without waiting for the others: it takes the place of any earlier process of that rank.
    /// </summary>
    /// <returns>The number of the generation that it entered, by which it is told from the other processes of its rank.</returns>
    internal static async Task<long> EnterAsync(
        Store store, string jobName, int rank, RankAddress address, CancellationToken cancellationToken)
    {
        while (true)
        {
            long number = await ReadCurrentNumberAsync(store, jobName, cancellationToken).ConfigureAwait(false);
            if (await TryEnterAsync(store, jobName, number, rank, address.Encode(), cancellationToken).ConfigureAwait(false)) return number;
            await TrySetOutcomeAsync(store, NameOf(jobName, number), $"{Superseded}{rank}", cancellationToken).ConfigureAwait(false);
            await OpenAsync(store, jobName, number + 1, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Enters a process as a rank of that generation, unless another one has entered, or it is known that none will.</summary>
    internal static async Task<bool> TryEnterAsync(
        Store store, string jobName, long number, int rank, ReadOnlyMemory<byte> entry, CancellationToken cancellationToken)
    {
        string key = RankKey(NameOf(jobName, number), rank);
        if (!await store.CompareAndSetAsync(key, null, entry, cancellationToken).ConfigureAwait(false)) return false;
        await store.SetAsync(EnteredKey(jobName, rank), ReadOnlyMemory<byte>.Empty, cancellationToken).ConfigureAwait(false);
        return true;
    }

    /// <summary>Finds the latest process that has entered as a rank, and waits for the first.</summary>
    /// <returns>The generation that it entered, and its address; null when the rank has ended for good.</returns>
    /// <exception cref="CollectiveTimeoutException">None came in time.</exception>
    internal static async Task<(long Number, RankAddress Address)?> FindAsync(
        Store store, string jobName, int rank, TimeSpan timeout, CancellationToken cancellationToken)
    {
        await store.GetAsync(EnteredKey(jobName, rank), timeout, cancellationToken).ConfigureAwait(false);
        for (long number = await ReadCurrentNumberAsync(store, jobName, cancellationToken).ConfigureAwait(false); number >= 0; number--)
        {
            string? entry = await store.TryReadAsync(RankKey(NameOf(jobName, number), rank), cancellationToken).ConfigureAwait(false);
            if (entry is not null) return IsGone(entry) ? null : (number, RankAddress.Parse(entry));
        }

        return null;
    }

    /// <summary>Lets nobody look for a rank any more whose process has entered that generation.</summary>
    internal static Task LeaveAsync(Store store, string jobName, int rank, long number, CancellationToken cancellationToken) =>
        store.SetAsync(RankKey(NameOf(jobName, number), rank), Encoding.UTF8.GetBytes(Gone), cancellationToken);

    /// <summary>Tells whether a process has entered as that rank, in whichever generation.</summary>
    internal static async Task<bool> HasEnteredAsync(Store store, string jobName, int rank, CancellationToken cancellationToken) =>
        await store.TryReadAsync(EnteredKey(jobName, rank), cancellationToken).ConfigureAwait(false) is not null;

    /// <summary>The generation that a rank would enter now.</summary>
    internal static async Task<long> ReadCurrentNumberAsync(Store store, string jobName, CancellationToken cancellationToken) =>
        Store.ParseCounter(await store.TryReadAsync(CurrentKey(jobName), cancellationToken).ConfigureAwait(false));

    /// <summary>Enters for a rank that it will never come, and ends the wait of those who are there, unless it has entered.</summary>
    internal static async Task ReportGoneAsync(Store store, string jobName, int rank, string reason, CancellationToken cancellationToken)
    {
        while (true)
        {
            long number = await ReadCurrentNumberAsync(store, jobName, cancellationToken).ConfigureAwait(false);
            string name = NameOf(jobName, number);
            bool isAbsent = await store.CompareAndSetAsync(
                RankKey(name, rank), null, Encoding.UTF8.GetBytes(Gone + reason), cancellationToken).ConfigureAwait(false);
            if (!isAbsent || await TrySetOutcomeAsync(store, name, $"rank {rank} {reason}", cancellationToken).ConfigureAwait(false)) return;
            string? outcome = await store.TryReadAsync(OutcomeKey(name), cancellationToken).ConfigureAwait(false);
            if (outcome?.StartsWith(Superseded, StringComparison.Ordinal) != true) return;
            await OpenAsync(store, jobName, number + 1, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Waits until a process has entered as that rank, or it is known that none will.</summary>
    /// <returns>How the process ended that was to be that rank; null when one has entered.</returns>
    /// <exception cref="CollectiveTimeoutException">Neither was known in time.</exception>
    internal static async Task<string?> AwaitEntryAsync(Store store, string jobName, int rank, TimeSpan timeout, CancellationToken cancellationToken)
    {
        string name = NameOf(jobName, await ReadCurrentNumberAsync(store, jobName, cancellationToken).ConfigureAwait(false));
        string entry = Encoding.UTF8.GetString(
            await store.GetAsync(RankKey(name, rank), timeout, cancellationToken).ConfigureAwait(false));
        return IsGone(entry) ? entry[Gone.Length..] : null;
    }

    private static bool IsGone(string entry) => entry.StartsWith(Gone, StringComparison.Ordinal);

    private static async Task<string> AwaitOutcomeAsync(
        Store store, string name, int worldSize, TimeSpan timeout, CancellationToken cancellationToken)
    {
        try
        {
            return Encoding.UTF8.GetString(await store.GetAsync(OutcomeKey(name), timeout, cancellationToken).ConfigureAwait(false));
        }
        catch (CollectiveTimeoutException error)
        {
            string?[] entries = await ReadEntriesAsync(store, name, worldSize, cancellationToken).ConfigureAwait(false);
            int missing = Array.IndexOf(entries, null);
            if (missing >= 0) throw new MissingRankException(missing, error);
            throw;
        }
    }

    private static async Task PublishRosterAsync(Store store, string name, int publisher, int worldSize, CancellationToken cancellationToken)
    {
        string?[] entries = await ReadEntriesAsync(store, name, worldSize, cancellationToken).ConfigureAwait(false);
        if (Array.IndexOf(entries, null) >= 0)
        {
            throw await ReportWorldSizeAsync(store, name, publisher, worldSize, cancellationToken).ConfigureAwait(false);
        }

        string roster = Entrant.FormatRoster(entries.Select(static (entry, rank) => new Entrant(rank, 0, RankAddress.Parse(entry!))));
        await TrySetOutcomeAsync(store, name, Formed + roster, cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Tells rank 0, so that the others do not wait for this rank, and returns this rank's error.</summary>
    private static async Task<RendezvousException> ReportWorldSizeAsync(
        Store store, string name, int rank, int worldSize, CancellationToken cancellationToken)
    {
        string message = $"rank {rank} was started with WORLD_SIZE={worldSize}, unlike other ranks; start all ranks with the same value";
        await store.SetAsync(CannotJoinKey(name), Encoding.UTF8.GetBytes(message), cancellationToken).ConfigureAwait(false);
        return new RendezvousException(message);
    }

    internal static Task<string?[]> ReadEntriesAsync(Store store, string name, int count, CancellationToken cancellationToken) =>
        store.ReadAllAsync([.. Enumerable.Range(0, count).Select(rank => RankKey(name, rank))], cancellationToken);

    internal static Task<bool> TrySetOutcomeAsync(Store store, string name, string outcome, CancellationToken cancellationToken) =>
        store.CompareAndSetAsync(OutcomeKey(name), null, Encoding.UTF8.GetBytes(outcome), cancellationToken);

    internal static Task<bool> OpenAsync(Store store, string jobName, long number, CancellationToken cancellationToken) =>
        store.CompareAndSetAsync(
            CurrentKey(jobName), number == 1 ? default(ReadOnlyMemory<byte>?) : Encode(number - 1), Encode(number), cancellationToken);

    private static ReadOnlyMemory<byte> Encode(long number) => Encoding.UTF8.GetBytes(number.ToString(CultureInfo.InvariantCulture));

    internal static string NameOf(string jobName, long number) => string.Create(CultureInfo.InvariantCulture, $"{jobName}/{number}");

    internal static string RankKey(string name, int rank) => string.Create(CultureInfo.InvariantCulture, $"{name}/rank/{rank}");

    internal static string EnteredKey(string jobName, int rank) => string.Create(CultureInfo.InvariantCulture, $"{jobName}/entered/{rank}");

    internal static string ArrivalsKey(string name) => $"{name}/entered";

    internal static string CannotJoinKey(string name) => $"{name}/cannot-join";

    internal static string OutcomeKey(string name) => $"{name}/outcome";

    internal static string CurrentKey(string jobName) => $"{jobName}/generation";
}

/// <summary>A rank did not enter in time.</summary>
internal sealed class MissingRankException(int rank, Exception inner) : Exception($"rank {rank} did not join in time", inner)
{
    /// <summary>The first that is missing.</summary>
    public int Rank { get; } = rank;
}
