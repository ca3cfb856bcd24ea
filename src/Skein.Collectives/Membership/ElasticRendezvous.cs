namespace Skein.Collectives.Membership;

/// <summary>
/// The rendezvous of an elastic job, like torchrun's dynamic rendezvous. Whenever a rank is lost or a new process arrives, all live
/// processes use it to form the next "generation": a period with one fixed list of ranks, its "roster".
/// </summary>
/// <remarks>
/// The processes communicate only through the rendezvous store, a key-value store that all of them reach:
/// <list type="number">
/// <item>Each process writes an entry with its address.</item>
/// <item>One process, the "decider", reads all entries and heartbeats (the <see cref="Attendance"/>), until every surviving rank of the
/// previous generation has entered. It then writes the roster. The first compare-and-set wins, so the job never splits in two.</item>
/// <item>The other processes wait for the roster. A process that is not on it waits for the next generation.</item>
/// </list>
/// Reading the attendance costs several keys for each process, so only the last few arrivals and the holder of the
/// <see cref="DeciderLease"/> do it. The decider has the role of torchft's lighthouse, but is a rank, so any store works.
/// </remarks>
/// <param name="store">The job's rendezvous store.</param>
/// <param name="options">The launcher's settings. Their rank is this process's number, which stays the same in all generations.</param>
/// <param name="address">The address of this process's listener.</param>
/// <param name="heartbeat">Reads which other processes are alive.</param>
internal sealed class ElasticRendezvous(Store store, ProcessGroupOptions options, RankAddress address, Heartbeat heartbeat)
{
    // One more than the eight ranks of a typical host.
    private const int LastArrivals = 9;
    private const int MaxListedProcesses = 16;

    // An entry's first character is the state of its process. A restarted process overwrites the entry, and with it the state.
    private const char Waiting = '+', AcceptingFewer = '<', GivingUp = '-';

    private static readonly TimeSpan MinDeciderPause = TimeSpan.FromMilliseconds(50);
    private static readonly TimeSpan MinFollowerPause = TimeSpan.FromMilliseconds(250);

    private readonly TimeSpan deciderPause = new[] { MinDeciderPause, heartbeat.MinPollInterval / 2 }.Max();
    private readonly TimeSpan followerPause = new[] { MinFollowerPause, heartbeat.MinPollInterval }.Max();
    private readonly TimeProvider clock = options.Clock;
    private readonly string jobName = options.JobId;
    private readonly ElasticSize size = options.Elastic!;
    private readonly Entrant self = new(options.Rank, options.Restarts, address);

    // The number and the roster of the latest generation that this process knows to be formed. During a rendezvous, that is the previous
    // generation. The roster is empty before the first one.
    private long formedNumber = -1;
    private Entrant[] lastRoster = [];

    /// <summary>Enters the next generation, and waits until it is formed.</summary>
    /// <exception cref="CollectiveTimeoutException">Too few processes entered in time.</exception>
    /// <exception cref="RendezvousException">A launcher has reported this process as ended.</exception>
    public async Task<Generation> JoinAsync(CancellationToken cancellationToken)
    {
        // A launcher checks this key before it signals a rank to dump its diagnostics.
        string enteredKey = Generation.EnteredKey(jobName, self.Process);
        await store.SetAsync(enteredKey, ReadOnlyMemory<byte>.Empty, cancellationToken).ConfigureAwait(false);
        while (true)
        {
            long number = await FindCurrentAsync(cancellationToken).ConfigureAwait(false);
            bool isAlreadyFormed = await TryReadRosterAsync(number, cancellationToken).ConfigureAwait(false);
            if (!isAlreadyFormed)
            {
                // The previous roster says which processes to wait for.
                if (formedNumber != number - 1) await TryReadRosterAsync(number - 1, cancellationToken).ConfigureAwait(false);
                string roster = await AwaitRosterAsync(Generation.NameOf(jobName, number), cancellationToken).ConfigureAwait(false);
                lastRoster = Entrant.ParseRoster(roster);
                formedNumber = number;
                if (lastRoster.Any(self.Matches)) return Generation.Create(jobName, number, lastRoster);
            }

            // This process came too late, or the generation was full, so it waits for the next generation.
            await Generation.OpenAsync(store, jobName, number + 1, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Returns those of the given ranks whose process has exited, or whose heartbeat is overdue.</summary>
    public async Task<int[]> FindMissingAsync(int[] candidates, CancellationToken cancellationToken)
    {
        (int Process, int Restarts)[] ids = [.. candidates.Select(rank => lastRoster[rank].Id)];
        Liveness[] states = await heartbeat.ReadLivenessAsync(ids, cancellationToken).ConfigureAwait(false);
        return [.. candidates.Where((_, i) => states[i] != Liveness.Alive)];
    }

    /// <summary>
    /// Returns whether the current ranks should rendezvous again: enough new processes wait to increase the world size, or a later
    /// generation has already formed.
    /// </summary>
    public async Task<bool> HasNewcomersAsync(CancellationToken cancellationToken)
    {
        long current = await Generation.ReadCurrentNumberAsync(store, jobName, cancellationToken).ConfigureAwait(false);
        if (current == formedNumber) return false;
        if (current > formedNumber + 1) return true;
        string next = Generation.NameOf(jobName, current);
        if (await store.TryReadAsync(Generation.OutcomeKey(next), cancellationToken).ConfigureAwait(false) is not null) return true;
        Attendance attendance = await ReadAttendanceAsync(next, expected: [], cancellationToken).ConfigureAwait(false);
        return size.RanksOf(lastRoster.Length + attendance.Present.Length) > lastRoster.Length;
    }

    /// <summary>Reads the number of the current generation, and checks that this process has not been replaced.</summary>
    private async Task<long> FindCurrentAsync(CancellationToken cancellationToken)
    {
        string[] keys = [Roster.EndedKey(jobName, self.Process), Generation.CurrentKey(jobName)];
        string?[] texts = await store.ReadAllAsync(keys, cancellationToken).ConfigureAwait(false);
        string? lastEnded = texts[0], currentNumber = texts[1];
        if (!Roster.HasEnded(lastEnded, self.Restarts)) return Store.ParseCounter(currentNumber);
        // This is not a PeerLostException, because callers answer that by joining again.
        throw new RendezvousException($"process {self.Process} lost contact with its job, and another process has replaced it");
    }

    /// <summary>Loads a generation's roster into <see cref="lastRoster"/>; returns false if the generation has not formed.</summary>
    private async Task<bool> TryReadRosterAsync(long number, CancellationToken cancellationToken)
    {
        string key = Generation.OutcomeKey(Generation.NameOf(jobName, number));
        if (await store.TryReadAsync(key, cancellationToken).ConfigureAwait(false) is not { } roster) return false;
        lastRoster = Entrant.ParseRoster(roster);
        formedNumber = number;
        return true;
    }

    /// <summary>Enters a generation and waits for its roster, which this process decides if no other process does.</summary>
    private async Task<string> AwaitRosterAsync(string name, CancellationToken cancellationToken)
    {
        // 1. Enter. The processes that the generation waits for also count their arrivals.
        char state = options.AcceptFewerRanks.IsCancellationRequested ? AcceptingFewer : Waiting;
        await WriteEntryAsync(name, state, cancellationToken).ConfigureAwait(false);
        (int Process, int Restarts)[] expected = ListExpected();
        long? arrivalNumber = null;
        bool isExpected = lastRoster.Length == 0 || expected.Contains(self.Id);
        if (isExpected) arrivalNumber = await store.AddAsync(Generation.ArrivalsKey(name), 1, cancellationToken).ConfigureAwait(false);

        var lease = new DeciderLease(store, name, self.Process, arrivalNumber);
        // The last process to arrive can decide at once, without waiting for the lease. Lost processes never arrive, so nobody knows who
        // is last, and each of the last few tries once. That still works after the loss of a whole host.
        bool mayBeLastArrival = arrivalNumber > expected.Length - LastArrivals || options.WorldSize <= LastArrivals;
        long start = clock.GetTimestamp();
        while (true)
        {
            // 2. Try to decide the roster, if this process may be the last, holds the lease, or has reached its timeout.
            bool isLate = clock.GetElapsedTime(start) > options.Timeout;
            Attendance? attendance = null;
            if (mayBeLastArrival || lease.IsHeld || isLate)
            {
                mayBeLastArrival = false;
                attendance = await ReadAttendanceAsync(name, expected, cancellationToken).ConfigureAwait(false);
                await DecideOrClaimLeaseAsync(name, attendance, isLate, lease, cancellationToken).ConfigureAwait(false);
            }

            // 3. Wait briefly for the roster, from whichever process decides it.
            TimeSpan pause = lease.IsHeld ? deciderPause : followerPause;
            string? roster = await store.TryWaitAsync(Generation.OutcomeKey(name), pause, cancellationToken).ConfigureAwait(false);
            if (roster is not null) return roster;

            // 4. Give up at the timeout, unless the previous generation is still training: a new process waits for it without a limit.
            if (isLate && attendance is { IsTraining: false })
            {
                roster = await GiveUpAsync(name, cancellationToken).ConfigureAwait(false);
                return roster ?? throw CreateTimeoutError(attendance);
            }

            // 5. Become the decider if there is none, and restart the timeout while the previous generation trains.
            if (!lease.IsHeld) await lease.PollAsync(cancellationToken).ConfigureAwait(false);
            bool isPreviousGenerationTraining = attendance?.IsTraining ?? lease.IsTraining;
            if (isPreviousGenerationTraining) start = clock.GetTimestamp();

            // 6. The program may ask at any time to form a generation below the minimum world size, and the decider must see that.
            if (state == Waiting && options.AcceptFewerRanks.IsCancellationRequested)
            {
                state = AcceptingFewer;
                await WriteEntryAsync(name, state, cancellationToken).ConfigureAwait(false);
            }
        }
    }

    /// <summary>Writes the roster if the generation can form. Otherwise claims the lease, so that this process keeps checking.</summary>
    private Task DecideOrClaimLeaseAsync(
        string name, Attendance attendance, bool isLate, DeciderLease lease, CancellationToken cancellationToken)
    {
        Entrant[] chosen = attendance.ChooseRanks(size, isLate);
        if (chosen.Length == 0) return lease.ClaimAsync(attendance.IsTraining, cancellationToken);
        return Generation.TrySetOutcomeAsync(store, name, Entrant.FormatRoster(chosen), cancellationToken);
    }

    /// <summary>Withdraws this process after a timeout. Returns the roster if a decider was already writing one; otherwise null.</summary>
    private async Task<string?> GiveUpAsync(string name, CancellationToken cancellationToken)
    {
        await WriteEntryAsync(name, GivingUp, cancellationToken).ConfigureAwait(false);
        return await store.TryWaitAsync(Generation.OutcomeKey(name), followerPause, cancellationToken).ConfigureAwait(false);
    }

    private Task WriteEntryAsync(string name, char state, CancellationToken cancellationToken) =>
        store.SetAsync(Generation.RankKey(name, self.Process), Encoding.UTF8.GetBytes(state + self.Format()), cancellationToken);

    // The first generation waits for all processes that were launched together. A later one waits for the previous generation's ranks.
    private (int Process, int Restarts)[] ListExpected() => lastRoster.Length == 0
        ? [.. Enumerable.Range(0, options.WorldSize).Select(static process => (process, 0))]
        : Array.ConvertAll(lastRoster, static rank => rank.Id);

    /// <summary>Reads which live processes have entered a generation, and the liveness of the expected ones that have not.</summary>
    private async Task<Attendance> ReadAttendanceAsync(
        string name, (int Process, int Restarts)[] expected, CancellationToken cancellationToken)
    {
        int maxProcesses = Math.Max(size.Most, options.WorldSize);
        string?[] entries = await Generation.ReadEntriesAsync(store, name, maxProcesses, cancellationToken).ConfigureAwait(false);
        Entrant[] entered = [.. entries.OfType<string>().SelectMany(static entry => Entrant.ParseRoster(entry.AsSpan(1)))];
        (int Process, int Restarts)[] ids = [.. entered.Select(static entrant => entrant.Id).Union(expected)];
        Liveness[] liveness = await heartbeat.ReadLivenessAsync(ids, cancellationToken).ConfigureAwait(false);
        Dictionary<(int Process, int Restarts), Liveness> states = ids.Zip(liveness).ToDictionary();

        Entrant[] present = Array.FindAll(entered, entrant => entrant.Process == self.Process || states[entrant.Id] == Liveness.Alive);
        // In the first generation, a restarted process stands for the one that was started first.
        IEnumerable<(int Process, int Restarts)> absent =
            expected.Except(present.Select(entrant => lastRoster.Length == 0 ? (entrant.Process, 0) : entrant.Id));
        return new Attendance(lastRoster, present, [.. absent.Select(id => (id.Process, states[id]))])
        {
            AcceptsFewer = present.Any(entrant => StateOf(entrant) == AcceptingFewer),
            IsAnyGivingUp = present.Any(entrant => StateOf(entrant) == GivingUp),
        };

        char StateOf(Entrant entrant) => entries[entrant.Process]![0];
    }

    private CollectiveTimeoutException CreateTimeoutError(Attendance attendance)
    {
        int[] missing = attendance.Missing;
        string missingText = missing.Length > 0 ? $"; missing: process {string.Join(", ", missing.Take(MaxListedProcesses))}" : "";
        if (missing.Length > MaxListedProcesses) missingText += $" and {missing.Length - MaxListedProcesses} more";
        return new CollectiveTimeoutException(string.Create(
            CultureInfo.InvariantCulture,
            $"process {self.Process} waited {options.Timeout.TotalSeconds:0.###} s for an elastic job of {size} ranks to form, but "
            + $"only {attendance.Present.Length} joined{missingText}"));
    }
}
