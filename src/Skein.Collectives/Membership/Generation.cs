namespace Skein.Collectives.Membership;

/// <summary>
/// A period of a job with one fixed set of ranks, and the rendezvous protocol that starts it (like a round of torchrun's rendezvous). Every
/// rank enters its address in the rendezvous store, a key-value store that all ranks reach. The last rank to enter publishes all addresses
/// as the generation's "outcome", so that each other rank reads only one key.
/// </summary>
/// <remarks>
/// <para>
/// A rank may find that it already has an entry, from an earlier process group or from a process that has exited. It then marks the
/// generation as superseded and opens the next one, and the waiting ranks move there too. That is how survivors and restarted processes
/// find each other. The first compare-and-set decides the outcome, so all ranks see the same one.
/// </para>
/// <para>
/// <see cref="JoinAsync"/> is the whole protocol. The methods after it use the same keys without waiting for all ranks:
/// <see cref="RankMembership"/> enters, finds and withdraws single ranks, and <see cref="Roster"/> reports and awaits them for a launcher.
/// An elastic job forms its generations with <see cref="ElasticRendezvous"/> instead. The keys in the store are:
/// </para>
/// <code>
/// JOB/generation      the number N of the current generation
/// JOB/entered/RANK    exists once the rank has entered any generation
/// JOB/N/rank/RANK     the rank's entry: its address, or "gone:" and a reason
/// JOB/N/entered       the number of ranks that have entered
/// JOB/N/outcome       "formed" and the roster (all addresses, by rank), "superseded by rank R", or why a rank will not come
/// JOB/N/cannot-join   the error of a rank that cannot join
/// </code>
/// </remarks>
/// <param name="Name">The prefix of the generation's keys in the store.</param>
/// <param name="Number">The zero-based generation number, which grows whenever a rank enters again.</param>
/// <param name="Addresses">The address of each rank, by rank.</param>
internal sealed record Generation(string Name, long Number, RankAddress[] Addresses)
{
    /// <summary>The launcher's number of each rank's process. It equals the rank, except in an elastic job.</summary>
    public int[] Processes { get; init; } = [.. Enumerable.Range(0, Addresses.Length)];

    // An entry that starts with this prefix holds a reason instead of an address: the rank's process has exited for good.
    private const string Gone = "gone:";
    private const string Formed = "formed\n";
    private const string Superseded = "superseded by rank ";

    /// <summary>Returns the generation whose ranks are the given processes, in that order.</summary>
    public static Generation Create(string jobName, long number, Entrant[] ranks) =>
        new(NameOf(jobName, number), number, Array.ConvertAll(ranks, static rank => rank.Address))
        {
            Processes = Array.ConvertAll(ranks, static rank => rank.Process),
        };

    /// <summary>Enters a rank, and waits until all ranks have entered.</summary>
    /// <param name="store">The job's rendezvous store.</param>
    /// <param name="jobName">The job's name, which must be unique in a store that outlives jobs.</param>
    /// <param name="rank">This rank.</param>
    /// <param name="worldSize">The number of ranks.</param>
    /// <param name="address">The address of this rank's listener.</param>
    /// <param name="timeout">The longest wait.</param>
    /// <param name="cancellationToken">Cancels the wait.</param>
    /// <exception cref="MissingRankException">A rank did not enter in time.</exception>
    /// <exception cref="PeerLostException">The launcher reported that a rank exited before it entered.</exception>
    /// <exception cref="RendezvousException">Another process has entered as this rank meanwhile.</exception>
    public static async Task<Generation> JoinAsync(
        Store store, string jobName, int rank, int worldSize, RankAddress address, TimeSpan timeout, CancellationToken cancellationToken)
    {
        long start = Stopwatch.GetTimestamp();
        while (true)
        {
            // 1. Enter, and count the arrival.
            long number = await EnterAsync(store, jobName, rank, address, cancellationToken).ConfigureAwait(false);
            string name = NameOf(jobName, number);
            bool isLast = await store.AddAsync(ArrivalsKey(name), 1, cancellationToken).ConfigureAwait(false) == worldSize;
            TimeSpan remaining = timeout - Stopwatch.GetElapsedTime(start);
            string outcome;
            try
            {
                // 2. The last rank publishes the roster, and all ranks wait for the outcome.
                if (isLast) await PublishRosterAsync(store, name, rank, worldSize, cancellationToken).ConfigureAwait(false);
                outcome = await AwaitOutcomeAsync(
                    store, name, worldSize, remaining > TimeSpan.Zero ? remaining : TimeSpan.Zero, cancellationToken).ConfigureAwait(false);
            }
            catch (Exception error) when (error is MissingRankException or OperationCanceledException)
            {
                // End the generation, so that the other ranks do not form it with a rank that has given up.
                await TrySetOutcomeAsync(store, name, $"{Superseded}{rank}", CancellationToken.None).ConfigureAwait(false);
                throw;
            }

            // 3. Return the generation, throw, or try again in the next generation.
            if (outcome.StartsWith(Formed, StringComparison.Ordinal))
            {
                Entrant[] ranks = Entrant.ParseRoster(outcome.AsSpan(Formed.Length));
                // The roster's length differs only if the ranks were started with different world sizes. If it is longer, this rank can
                // still connect, and rank 0's failure detector then reports the mismatch to every rank.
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

    /// <summary>Enters a process as a rank, without waiting for the other ranks. It replaces any earlier process of that rank.</summary>
    /// <returns>
    /// The number of the generation that the process entered, which distinguishes it from other processes of the same rank.
    /// </returns>
    internal static async Task<long> EnterAsync(
        Store store, string jobName, int rank, RankAddress address, CancellationToken cancellationToken)
    {
        while (true)
        {
            long number = await ReadCurrentNumberAsync(store, jobName, cancellationToken).ConfigureAwait(false);
            if (await TryEnterAsync(store, jobName, number, rank, address.Encode(), cancellationToken).ConfigureAwait(false)) return number;
            // The rank already has an entry in this generation, so all ranks must move to the next.
            await TrySetOutcomeAsync(store, NameOf(jobName, number), $"{Superseded}{rank}", cancellationToken).ConfigureAwait(false);
            await OpenAsync(store, jobName, number + 1, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Enters a process as a rank of the given generation. Returns false if the rank already has an entry.</summary>
    internal static async Task<bool> TryEnterAsync(
        Store store, string jobName, long number, int rank, ReadOnlyMemory<byte> entry, CancellationToken cancellationToken)
    {
        string key = RankKey(NameOf(jobName, number), rank);
        if (!await store.CompareAndSetAsync(key, null, entry, cancellationToken).ConfigureAwait(false)) return false;
        await store.SetAsync(EnteredKey(jobName, rank), ReadOnlyMemory<byte>.Empty, cancellationToken).ConfigureAwait(false);
        return true;
    }

    /// <summary>Finds the latest process that has entered as a rank. If none has, it waits for the first.</summary>
    /// <returns>The generation that it entered, and its address; null when the rank has ended for good.</returns>
    /// <exception cref="CollectiveTimeoutException">No process entered in time.</exception>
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

    /// <summary>Marks a rank as gone in the given generation, so that no other rank tries to connect to it.</summary>
    internal static Task LeaveAsync(Store store, string jobName, int rank, long number, CancellationToken cancellationToken) =>
        store.SetAsync(RankKey(NameOf(jobName, number), rank), Encoding.UTF8.GetBytes(Gone), cancellationToken);

    /// <summary>Returns whether a process has entered as that rank, in any generation.</summary>
    internal static async Task<bool> HasEnteredAsync(Store store, string jobName, int rank, CancellationToken cancellationToken) =>
        await store.TryReadAsync(EnteredKey(jobName, rank), cancellationToken).ConfigureAwait(false) is not null;

    /// <summary>Reads the number of the generation that a rank would enter now.</summary>
    internal static async Task<long> ReadCurrentNumberAsync(Store store, string jobName, CancellationToken cancellationToken) =>
        Store.ParseCounter(await store.TryReadAsync(CurrentKey(jobName), cancellationToken).ConfigureAwait(false));

    /// <summary>
    /// Records that a rank exited before it entered, which fails the ranks that wait for it. Does nothing if the rank has entered.
    /// </summary>
    internal static async Task ReportGoneAsync(Store store, string jobName, int rank, string reason, CancellationToken cancellationToken)
    {
        while (true)
        {
            long number = await ReadCurrentNumberAsync(store, jobName, cancellationToken).ConfigureAwait(false);
            string name = NameOf(jobName, number);
            bool isAbsent = await store.CompareAndSetAsync(
                RankKey(name, rank), null, Encoding.UTF8.GetBytes(Gone + reason), cancellationToken).ConfigureAwait(false);
            if (!isAbsent) return;
            if (await TrySetOutcomeAsync(store, name, $"rank {rank} {reason}", cancellationToken).ConfigureAwait(false)) return;

            // The generation has already ended. If it was superseded, the ranks wait in the next one.
            string? outcome = await store.TryReadAsync(OutcomeKey(name), cancellationToken).ConfigureAwait(false);
            if (outcome?.StartsWith(Superseded, StringComparison.Ordinal) != true) return;
            await OpenAsync(store, jobName, number + 1, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Waits until a process has entered as that rank, or it is known that none will.</summary>
    /// <returns>Null if a process has entered; otherwise the reason why the rank's process exited.</returns>
    /// <exception cref="CollectiveTimeoutException">Neither was known in time.</exception>
    internal static async Task<string?> AwaitEntryAsync(
        Store store, string jobName, int rank, TimeSpan timeout, CancellationToken cancellationToken)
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

    private static async Task PublishRosterAsync(
        Store store, string name, int publisher, int worldSize, CancellationToken cancellationToken)
    {
        string?[] entries = await ReadEntriesAsync(store, name, worldSize, cancellationToken).ConfigureAwait(false);
        // The arrivals are complete although an entry is missing, so a rank beyond this world size has entered.
        if (Array.IndexOf(entries, null) >= 0)
        {
            throw await ReportWorldSizeAsync(store, name, publisher, worldSize, cancellationToken).ConfigureAwait(false);
        }

        string roster = Entrant.FormatRoster(entries.Select(static (entry, rank) => new Entrant(rank, 0, RankAddress.Parse(entry!))));
        await TrySetOutcomeAsync(store, name, Formed + roster, cancellationToken).ConfigureAwait(false);
    }

    /// <summary>
    /// Reports differing world sizes to rank 0, so that the other ranks do not wait for this one, and returns this rank's error.
    /// </summary>
    private static async Task<RendezvousException> ReportWorldSizeAsync(
        Store store, string name, int rank, int worldSize, CancellationToken cancellationToken)
    {
        string message = $"rank {rank} was started with WORLD_SIZE={worldSize}, unlike other ranks; start all ranks with the same value";
        await store.SetAsync(CannotJoinKey(name), Encoding.UTF8.GetBytes(message), cancellationToken).ConfigureAwait(false);
        return new RendezvousException(message);
    }

    internal static Task<string?[]> ReadEntriesAsync(Store store, string name, int count, CancellationToken cancellationToken) =>
        store.ReadAllAsync([.. Enumerable.Range(0, count).Select(rank => RankKey(name, rank))], cancellationToken);

    /// <summary>Sets a generation's outcome. Returns false if it already has one.</summary>
    internal static Task<bool> TrySetOutcomeAsync(Store store, string name, string outcome, CancellationToken cancellationToken) =>
        store.CompareAndSetAsync(OutcomeKey(name), null, Encoding.UTF8.GetBytes(outcome), cancellationToken);

    /// <summary>Makes <paramref name="number"/> the current generation, if the current one is its predecessor.</summary>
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
    /// <summary>The lowest missing rank.</summary>
    public int Rank { get; } = rank;
}
