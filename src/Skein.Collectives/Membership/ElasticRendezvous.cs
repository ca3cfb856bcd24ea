using System.Globalization;
using System.Text;

namespace Skein.Collectives.Rendezvous;

/// <summary>
/// The forming of an elastic job's generations: every process enters, and whoever is there becomes its ranks, once all are who have
/// outlived the generation before. Who they are is decided once, by the first compare-and-set, so that there are never two jobs.
/// </summary>
/// <param name="member">This process, with the job's store.</param>
/// <param name="heartbeat">Tells which others live.</param>
internal sealed class ElasticRendezvous(RankMembership member, Heartbeat heartbeat)
{
    // The first who is there looks more often than the others, who would have to take its place.
    private static readonly TimeSpan Often = TimeSpan.FromMilliseconds(50);
    private static readonly TimeSpan Seldom = TimeSpan.FromMilliseconds(250);

    private readonly Store store = member.Store!;
    private readonly TimeProvider clock = member.Options.Clock;
    private readonly string job = member.JobName;
    private readonly ElasticSize size = member.Options.Elastic!;
    private readonly int process = member.Options.Rank;
    private readonly string entry = Entrant.Write(member.Options.Rank, member.Options.Restarts, member.Address);
    private Entrant[] ranks = [];

    /// <summary>Enters the next generation, and waits until it is formed.</summary>
    /// <exception cref="CollectiveTimeoutException">Too few came in time.</exception>
    public async Task<Generation> JoinAsync(CancellationToken cancellationToken)
    {
        // As a launcher asks, before it has a rank dump.
        await store.SetAsync(Generation.EnteredKey(job, process), ReadOnlyMemory<byte>.Empty, cancellationToken).ConfigureAwait(false);
        while (true)
        {
            if (await heartbeat.ListenAsync([(process, member.Options.Restarts)], cancellationToken).ConfigureAwait(false)
                is [Liveness.Ended])
            {
                throw new PeerLostException($"process {process} lost contact with its job, and another process has replaced it");
            }

            long number = await Generation.CurrentAsync(store, job, cancellationToken).ConfigureAwait(false);
            string name = Generation.NameOf(job, number);
            if (await store.TryReadAsync(Generation.OutcomeKey(name), cancellationToken).ConfigureAwait(false) is null)
            {
                await store.SetAsync(
                    Generation.RankKey(name, process), Encoding.UTF8.GetBytes(entry), cancellationToken).ConfigureAwait(false);
                ranks = Entrant.ReadAll(await OutcomeAsync(number, cancellationToken).ConfigureAwait(false));
                if (ranks.Any(rank => rank.Text == entry))
                {
                    return new Generation(name, number, [.. ranks.Select(static rank => rank.Address)])
                    {
                        Processes = [.. ranks.Select(static rank => rank.Process)],
                    };
                }
            }

            // Who comes too late, or is one too many, waits in the next.
            await Generation.OpenAsync(store, job, number + 1, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Returns those of some ranks of this generation that have ended, or whose sign of life is overdue.</summary>
    public async Task<int[]> MissingAsync(int[] some, CancellationToken cancellationToken)
    {
        Liveness[] states = await ListenAsync(some.Select(rank => ranks[rank]), cancellationToken).ConfigureAwait(false);
        return [.. some.Where((_, i) => states[i] != Liveness.Heard)];
    }

    /// <summary>
    /// Tells whether so many processes wait for the next generation that it would have more ranks, or another one is formed.
    /// </summary>
    /// <param name="number">The present generation's.</param>
    /// <param name="cancellationToken">Gives up.</param>
    public async Task<bool> HasNewcomersAsync(long number, CancellationToken cancellationToken)
    {
        long current = await Generation.CurrentAsync(store, job, cancellationToken).ConfigureAwait(false);
        if (current == number) return false;
        string next = Generation.NameOf(job, number + 1);
        return current > number + 1
            || await store.TryReadAsync(Generation.OutcomeKey(next), cancellationToken).ConfigureAwait(false) is not null
            || size.RanksOf(ranks.Length + (await EnteredAsync(next, cancellationToken).ConfigureAwait(false)).Count) > ranks.Length;
    }

    /// <summary>Waits for the outcome, and is the one who decides it when nobody else does.</summary>
    private async Task<string> OutcomeAsync(long number, CancellationToken cancellationToken)
    {
        string name = Generation.NameOf(job, number);
        Entrant[] before = [];
        if (number > 0)
        {
            string last = Generation.OutcomeKey(Generation.NameOf(job, number - 1));
            before = Entrant.ReadAll((await store.TryReadAsync(last, cancellationToken).ConfigureAwait(false))!);
        }

        long start = clock.GetTimestamp();
        while (true)
        {
            // Before any wait: the last one to come decides at once.
            IReadOnlyList<Entrant> there = await EnteredAsync(name, cancellationToken).ConfigureAwait(false);
            Entrant[] survivors = [.. there.Where(entrant => before.Any(entrant.IsOf))];
            (int[] awaited, int[] silent) = await AbsentAsync(before, there, cancellationToken).ConfigureAwait(false);
            // While the others train on, whoever wants to join them waits for the end of a step.
            bool onlyNew = number > 0 && survivors.Length == 0;
            if (onlyNew && awaited.Length > 0) start = clock.GetTimestamp();
            bool isLate = clock.GetElapsedTime(start) > member.Options.Timeout;
            // Whoever is only silent may come back with all that has been learned, and must not meet another job then.
            bool isDecidable = awaited.Length == 0 ? !onlyNew || silent.Length == 0 : isLate;
            int count = !isDecidable ? 0
                : member.Options.AcceptFewerRanks.IsCancellationRequested ? Math.Min(there.Count, size.Most)
                : size.RanksOf(there.Count);
            if (count > 0)
            {
                // Copies of a divided model have their parts in the same order: no part may be left out with all who have it.
                IEnumerable<Entrant> whole = survivors
                    .GroupBy(one => Array.FindIndex(before, one.IsOf) % size.Multiple).SelectMany(static part => part.Index())
                    .OrderBy(static holder => holder.Index).Select(static holder => holder.Item);
                IEnumerable<Entrant> chosen = whole.Concat(there.Except(survivors)).Take(count).OrderBy(static entrant => entrant.Process);
                await Generation.EndAsync(store, name, Entrant.WriteAll(chosen), cancellationToken).ConfigureAwait(false);
            }

            try
            {
                TimeSpan patience = there.Count > 0 && there[0].Process == process ? Often : Seldom;
                return Encoding.UTF8.GetString(
                    await store.GetAsync(Generation.OutcomeKey(name), patience, cancellationToken).ConfigureAwait(false));
            }
            catch (CollectiveTimeoutException error)
            {
                if (isLate) throw new CollectiveTimeoutException(TooFew(there.Count, [.. awaited, .. silent]), error);
            }
        }
    }

    private string TooFew(int count, int[] missing)
    {
        string who = missing.Length > 0 ? $"; missing: process {string.Join(", ", missing)}" : "";
        return string.Create(
            CultureInfo.InvariantCulture,
            $"process {process} waited {member.Options.Timeout.TotalSeconds:0.###} s for an elastic job of {size} ranks to form, but ")
            + $"only {count} joined{who}";
    }

    /// <summary>The numbers of those who have not ended and are not there, though they are expected: some give signs of life.</summary>
    private async Task<(int[] Awaited, int[] Silent)> AbsentAsync(
        Entrant[] before, IReadOnlyList<Entrant> there, CancellationToken cancellationToken)
    {
        // Those who were started together begin together; they give no sign before they come.
        (int Process, int Restarts)[] absent = before.Length == 0
            ? [.. Enumerable.Range(0, member.Options.WorldSize).Except(there.Select(static one => one.Process)).Select(static i => (i, 0))]
            : [.. before.Where(other => !there.Any(other.IsOf)).Select(static other => (other.Process, other.Restarts))];
        Liveness[] states = await heartbeat.ListenAsync(absent, cancellationToken).ConfigureAwait(false);
        List<int> awaited = [], silent = [];
        for (int i = 0; i < absent.Length; i++)
        {
            if (states[i] == Liveness.Ended) continue;
            // To leave out one who was only late costs a meeting; together with another it may take the last copy of some state along.
            bool isLost = before.Length > 0 && (states[i] == Liveness.Silent || (states[i] == Liveness.Overdue && absent.Length == 1));
            (isLost ? silent : awaited).Add(absent[i].Process);
        }

        return ([.. awaited], [.. silent]);
    }

    /// <summary>Those who wait in a generation, in order of their numbers.</summary>
    private async Task<IReadOnlyList<Entrant>> EnteredAsync(string name, CancellationToken cancellationToken)
    {
        IEnumerable<int> numbers = Enumerable.Range(0, Math.Max(size.Most, member.Options.WorldSize));
        string?[] entries = await store.ReadAllAsync(
            [.. numbers.Select(other => Generation.RankKey(name, other))], cancellationToken).ConfigureAwait(false);
        Entrant[] entered = [.. entries.OfType<string>().Select(Entrant.Read)];
        Liveness[] states = await ListenAsync(entered, cancellationToken).ConfigureAwait(false);
        return [.. entered.Where((entrant, i) => entrant.Process == process || states[i] == Liveness.Heard)];
    }

    private Task<Liveness[]> ListenAsync(IEnumerable<Entrant> entrants, CancellationToken cancellationToken) =>
        heartbeat.ListenAsync([.. entrants.Select(static entrant => (entrant.Process, entrant.Restarts))], cancellationToken);
}
