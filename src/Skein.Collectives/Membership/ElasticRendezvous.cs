using System.Globalization;
using System.Text;

namespace Skein.Collectives.Rendezvous;

/// <summary>
/// The forming of an elastic job's generations: every process enters, and those present become its ranks once all survivors of the
/// generation before are among them. The roster is decided once, by the first compare-and-set, so that there are never two jobs.
/// </summary>
/// <remarks>
/// Taking attendance reads keys of every process, so only the last few arrivals and the holder of the <see cref="DeciderLease"/> do it.
/// The others wait for the roster. This is the shape of torchft's lighthouse, but with a rank as the decider, so any store will do.
/// </remarks>
/// <param name="store">The job's.</param>
/// <param name="options">This process's place, as its launcher gave it.</param>
/// <param name="address">Where this process listens.</param>
/// <param name="heartbeat">Tells which others live.</param>
internal sealed class ElasticRendezvous(Store store, ProcessGroupOptions options, RankAddress address, Heartbeat heartbeat)
{
    // After the loss of up to a host of eight ranks, the last survivor still decides at once.
    private const int LastArrivals = 9;
    private const int MaxNamed = 16;

    // An entry's first character is the state of its process, so that the state ends with the process.
    private const char Waiting = '+', AcceptingFewer = '<', GivingUp = '-';

    private static readonly TimeSpan MinDeciderPause = TimeSpan.FromMilliseconds(50);
    private static readonly TimeSpan MinFollowerPause = TimeSpan.FromMilliseconds(250);

    private readonly TimeSpan deciderPause = heartbeat.MinPollInterval / 2 > MinDeciderPause ? heartbeat.MinPollInterval / 2 : MinDeciderPause;
    private readonly TimeSpan followerPause = heartbeat.MinPollInterval > MinFollowerPause ? heartbeat.MinPollInterval : MinFollowerPause;
    private readonly TimeProvider clock = options.Clock;
    private readonly string jobName = options.JobId;
    private readonly ElasticSize size = options.Elastic!;
    private readonly Entrant self = new(options.Rank, options.Restarts, address);

    // The latest generation that this process knows to be formed, and its ranks.
    private long formedNumber = -1;
    private Entrant[] ranks = [];

    public ElasticRendezvous(RankMembership membership, Heartbeat heartbeat)
        : this(membership.Store!, membership.Options, membership.Address, heartbeat)
    {
    }

    /// <summary>Enters the next generation, and waits until it is formed.</summary>
    /// <exception cref="CollectiveTimeoutException">Too few came in time.</exception>
    /// <exception cref="RendezvousException">A launcher has reported this process as ended.</exception>
    public async Task<Generation> JoinAsync(CancellationToken cancellationToken)
    {
        // As a launcher asks, before it has a rank dump.
        await store.SetAsync(Generation.EnteredKey(jobName, self.Process), ReadOnlyMemory<byte>.Empty, cancellationToken).ConfigureAwait(false);
        while (true)
        {
            long number = await FindCurrentAsync(cancellationToken).ConfigureAwait(false);
            if (!await TryReadRosterAsync(number, cancellationToken).ConfigureAwait(false))
            {
                if (formedNumber != number - 1) await TryReadRosterAsync(number - 1, cancellationToken).ConfigureAwait(false);
                string roster = await AwaitRosterAsync(Generation.NameOf(jobName, number), cancellationToken).ConfigureAwait(false);
                ranks = Entrant.ParseRoster(roster);
                formedNumber = number;
                if (ranks.Any(self.Matches)) return Generation.Create(jobName, number, ranks);
            }

            // Who comes too late, or is one too many, waits in the next.
            await Generation.OpenAsync(store, jobName, number + 1, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Returns those of some ranks of this generation that have ended, or whose heartbeat is overdue.</summary>
    public async Task<int[]> FindMissingAsync(int[] candidates, CancellationToken cancellationToken)
    {
        Liveness[] states = await heartbeat.ReadLivenessAsync([.. candidates.Select(rank => ranks[rank].Id)], cancellationToken).ConfigureAwait(false);
        return [.. candidates.Where((_, i) => states[i] != Liveness.Alive)];
    }

    /// <summary>
    /// Tells whether so many processes wait for the next generation that it would have more ranks, or another one is formed.
    /// </summary>
    public async Task<bool> HasNewcomersAsync(CancellationToken cancellationToken)
    {
        long current = await Generation.ReadCurrentNumberAsync(store, jobName, cancellationToken).ConfigureAwait(false);
        if (current == formedNumber) return false;
        if (current > formedNumber + 1) return true;
        string next = Generation.NameOf(jobName, current);
        if (await store.TryReadAsync(Generation.OutcomeKey(next), cancellationToken).ConfigureAwait(false) is not null) return true;
        Attendance attendance = await ReadAttendanceAsync(next, expected: [], cancellationToken).ConfigureAwait(false);
        return size.RanksOf(ranks.Length + attendance.Present.Length) > ranks.Length;
    }

    private async Task<long> FindCurrentAsync(CancellationToken cancellationToken)
    {
        string[] keys = [Roster.EndedKey(jobName, self.Process), Generation.CurrentKey(jobName)];
        string?[] texts = await store.ReadAllAsync(keys, cancellationToken).ConfigureAwait(false);
        if (!Roster.HasEnded(texts[0], self.Restarts)) return Store.ParseCounter(texts[1]);
        // After a PeerLostException, every caller would try to join again.
        throw new RendezvousException($"process {self.Process} lost contact with its job, and another process has replaced it");
    }

    private async Task<bool> TryReadRosterAsync(long number, CancellationToken cancellationToken)
    {
        string key = Generation.OutcomeKey(Generation.NameOf(jobName, number));
        if (await store.TryReadAsync(key, cancellationToken).ConfigureAwait(false) is not { } roster) return false;
        ranks = Entrant.ParseRoster(roster);
        formedNumber = number;
        return true;
    }

    /// <summary>Enters a generation and waits for its roster, which this process decides if nobody else does.</summary>
    private async Task<string> AwaitRosterAsync(string name, CancellationToken cancellationToken)
    {
        char state = options.AcceptFewerRanks.IsCancellationRequested ? AcceptingFewer : Waiting;
        await WriteEntryAsync(name, state, cancellationToken).ConfigureAwait(false);
        (int Process, int Restarts)[] expected = ListExpected();
        long? arrivalNumber = null;
        if (ranks.Length == 0 || expected.Contains(self.Id))
        {
            arrivalNumber = await store.AddAsync(Generation.ArrivalsKey(name), 1, cancellationToken).ConfigureAwait(false);
        }

        var lease = new DeciderLease(store, name, self.Process, arrivalNumber);
        bool mayBeLast = arrivalNumber > expected.Length - LastArrivals || options.WorldSize <= LastArrivals;
        for (long start = clock.GetTimestamp(); ; mayBeLast = false)
        {
            bool isLate = clock.GetElapsedTime(start) > options.Timeout;
            Attendance? attendance = null;
            if (mayBeLast || lease.IsHeld || isLate)
            {
                attendance = await ReadAttendanceAsync(name, expected, cancellationToken).ConfigureAwait(false);
                Entrant[] chosen = attendance.ChooseRanks(size, isLate);
                if (chosen.Length == 0) await lease.ClaimAsync(attendance.IsTraining, cancellationToken).ConfigureAwait(false);
                else await Generation.TrySetOutcomeAsync(store, name, Entrant.FormatRoster(chosen), cancellationToken).ConfigureAwait(false);
            }

            TimeSpan pause = lease.IsHeld ? deciderPause : followerPause;
            string? roster = await store.TryWaitAsync(Generation.OutcomeKey(name), pause, cancellationToken).ConfigureAwait(false);
            if (roster is not null) return roster;
            if (isLate && attendance is { IsTraining: false })
            {
                return await GiveUpAsync(name, cancellationToken).ConfigureAwait(false) ?? throw CreateTimeoutError(attendance);
            }

            if (!lease.IsHeld) await lease.PollAsync(cancellationToken).ConfigureAwait(false);
            if (attendance?.IsTraining ?? lease.IsTraining) start = clock.GetTimestamp();
            if (state == Waiting && options.AcceptFewerRanks.IsCancellationRequested)
            {
                state = AcceptingFewer;
                await WriteEntryAsync(name, state, cancellationToken).ConfigureAwait(false);
            }
        }
    }

    /// <summary>Keeps this process's address out of later decisions, and returns the roster of any that was already under way.</summary>
    private async Task<string?> GiveUpAsync(string name, CancellationToken cancellationToken)
    {
        await WriteEntryAsync(name, GivingUp, cancellationToken).ConfigureAwait(false);
        return await store.TryWaitAsync(Generation.OutcomeKey(name), followerPause, cancellationToken).ConfigureAwait(false);
    }

    private Task WriteEntryAsync(string name, char state, CancellationToken cancellationToken) =>
        store.SetAsync(Generation.RankKey(name, self.Process), Encoding.UTF8.GetBytes(state + self.Format()), cancellationToken);

    // Those who were started together begin together.
    private (int Process, int Restarts)[] ListExpected() => ranks.Length == 0
        ? [.. Enumerable.Range(0, options.WorldSize).Select(static process => (process, 0))]
        : Array.ConvertAll(ranks, static rank => rank.Id);

    private async Task<Attendance> ReadAttendanceAsync(
        string name, (int Process, int Restarts)[] expected, CancellationToken cancellationToken)
    {
        int maxProcesses = Math.Max(size.Most, options.WorldSize);
        string?[] entries = await Generation.ReadEntriesAsync(store, name, maxProcesses, cancellationToken).ConfigureAwait(false);
        Entrant[] entered = [.. entries.OfType<string>().SelectMany(static entry => Entrant.ParseRoster(entry.AsSpan(1)))];
        (int Process, int Restarts)[] all = [.. entered.Select(static entrant => entrant.Id).Union(expected)];
        Liveness[] liveness = await heartbeat.ReadLivenessAsync(all, cancellationToken).ConfigureAwait(false);
        Dictionary<(int Process, int Restarts), Liveness> states = all.Zip(liveness).ToDictionary();

        Entrant[] present = Array.FindAll(entered, entrant => entrant.Process == self.Process || states[entrant.Id] == Liveness.Alive);
        // In the first generation, a restarted process stands for the one that was started first.
        IEnumerable<(int Process, int Restarts)> absent =
            expected.Except(present.Select(entrant => ranks.Length == 0 ? (entrant.Process, 0) : entrant.Id));
        return new Attendance(ranks, present, [.. absent.Select(id => (id.Process, states[id]))])
        {
            AcceptsFewer = present.Any(entrant => entries[entrant.Process]![0] == AcceptingFewer),
            IsAnyGivingUp = present.Any(entrant => entries[entrant.Process]![0] == GivingUp),
        };
    }

    private CollectiveTimeoutException CreateTimeoutError(Attendance attendance)
    {
        int[] missing = attendance.Missing;
        string who = missing.Length > 0 ? $"; missing: process {string.Join(", ", missing.Take(MaxNamed))}" : "";
        if (missing.Length > MaxNamed) who += $" and {missing.Length - MaxNamed} more";
        return new CollectiveTimeoutException(string.Create(
            CultureInfo.InvariantCulture,
            $"process {self.Process} waited {options.Timeout.TotalSeconds:0.###} s for an elastic job of {size} ranks to form, but "
            + $"only {attendance.Present.Length} joined{who}"));
    }
}
