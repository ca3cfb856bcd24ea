using Skein.Training;

namespace Skein.Federated;

/// <summary>
/// Decides in virtual time whose updates make the next model. Depends on the seed and the clients' profiles alone, and not on how long
/// anything takes here.
/// </summary>
/// <param name="seed">What clients are drawn by.</param>
/// <param name="clients">How many there are.</param>
/// <param name="perRound">How many train at once.</param>
/// <param name="dropout">The probability that one sends no update.</param>
/// <param name="profiles">What each is like; null: all are alike.</param>
/// <param name="trainingSeconds">How long each trains.</param>
internal sealed class VirtualTimeline(
    long seed, int clients, int perRound, double dropout, Func<int, ClientProfile>? profiles, Func<int, double> trainingSeconds)
{
    private readonly PriorityQueue<RunningClient, (double End, int Client)> training = new();
    private readonly HashSet<int> busy = [];
    private double now;

    /// <summary>Lets clients begin together, and waits for some of them: those who are done first.</summary>
    /// <param name="drawn">Who begins, and which of them drop out.</param>
    /// <param name="model">What they begin with.</param>
    /// <param name="max">For how many it waits; it goes on with fewer when the others have dropped out.</param>
    public RoundSelection RunSynchronous(IReadOnlyList<(int Client, bool DropsOut)> drawn, float[] model, int max)
    {
        (int Client, double Seconds)[] finishers =
        [
            .. drawn.Where(static entry => !entry.DropsOut).Select(entry => (entry.Client, Seconds: trainingSeconds(entry.Client)))
                .OrderBy(static entry => entry.Seconds).ThenBy(static entry => entry.Client).Take(max),
        ];
        if (finishers.Length > 0) now += finishers[^1].Seconds;
        int[] selected = [.. drawn.Select(static entry => entry.Client)], arrived = [.. finishers.Select(static entry => entry.Client).Order()];
        return new RoundSelection(selected, [.. selected.Except(arrived)], [.. arrived.Select(client => new Arrival(client, model, 0))], now)
        {
            Late = drawn.Count(static entry => !entry.DropsOut) - arrived.Length,
        };
    }

    /// <summary>Lets others begin as soon as a client is done, and waits for so many updates.</summary>
    /// <param name="round">The round's number.</param>
    /// <param name="model">What those begin with who begin now.</param>
    /// <param name="updates">How many are waited for; fewer come when nobody trains any more.</param>
    public RoundSelection RunBuffered(int round, float[] model, int updates)
    {
        // Whoever is not done with it when the round ends has to find it as it is.
        float[] newest = [.. model];
        (int Client, bool DropsOut)[] drawn = [.. Draw(round, perRound - training.Count + updates)];
        new SplitMix64(seed, long.MinValue + round).Shuffle<(int Client, bool DropsOut)>(drawn);
        var next = new Queue<(int Client, bool DropsOut)>(drawn);
        var arrivals = new List<Arrival>();
        var dropped = new List<int>();
        while (arrivals.Count < updates)
        {
            while (training.Count < perRound && next.TryDequeue(out (int Client, bool DropsOut) one))
            {
                busy.Add(one.Client);
                training.Enqueue(new RunningClient(one.DropsOut, newest, round), (now + trainingSeconds(one.Client), one.Client));
            }

            if (!training.TryDequeue(out RunningClient running, out (double End, int Client) done)) break;
            now = done.End;
            busy.Remove(done.Client);
            if (running.DropsOut) dropped.Add(done.Client);
            else arrivals.Add(new Arrival(done.Client, running.Model, round - running.Round));
        }

        IEnumerable<int> selected = drawn[..^next.Count].Select(static entry => entry.Client).Order();
        return new RoundSelection([.. selected], [.. dropped.Order()], [.. arrivals.OrderBy(static one => one.Client)], now);
    }

    /// <summary>
    /// Draws clients that can be reached and do not train, by their weights, and which of them drop out; in ascending order. Fewer when
    /// there
    /// are not as many.
    /// </summary>
    public IReadOnlyList<(int Client, bool DropsOut)> Draw(int round, int count)
    {
        if (profiles is null && busy.Count == 0) return ClientSampler.Draw(seed, round, clients, Math.Min(count, clients), dropout);
        var random = new SplitMix64(seed, -1L - round);
        // By Efraimidis and Spirakis 2006, "Weighted random sampling with a reservoir": memory grows with those that are drawn.
        var drawn = new PriorityQueue<int, double>();
        for (int client = 0; client < clients; client++)
        {
            ClientProfile? profile = profiles?.Invoke(client);
            double availabilityDraw = random.NextDouble(), key = Math.Log(1 - random.NextDouble()) / (profile?.Weight ?? 1);
            if (busy.Contains(client) || availabilityDraw >= (profile?.Availability ?? 1)) continue;
            if (drawn.Count < count) drawn.Enqueue(client, key);
            else drawn.EnqueueDequeue(client, key);
        }

        return ClientSampler.DropOut(ref random, [.. drawn.UnorderedItems.Select(static item => item.Element).Order()], dropout);
    }

    private readonly record struct RunningClient(bool DropsOut, float[] Model, int Round);
}

/// <summary>The events until the server makes the next model.</summary>
/// <param name="Selected">The clients that have got a model, in ascending order.</param>
/// <param name="Dropped">Those whose updates have not come, or too late.</param>
/// <param name="Arrivals">Whose updates have come, in the order of their numbers.</param>
/// <param name="Seconds">The virtual time at its end.</param>
internal sealed record RoundSelection(IReadOnlyList<int> Selected, IReadOnlyList<int> Dropped, IReadOnlyList<Arrival> Arrivals, double Seconds)
{
    /// <summary>The number of the dropped whose updates come too late.</summary>
    public int Late { get; init; }
}

/// <summary>An update that comes.</summary>
/// <param name="Client">Whose.</param>
/// <param name="Model">The model that it began with.</param>
/// <param name="Staleness">How many models the server has made since.</param>
internal readonly record struct Arrival(int Client, float[] Model, int Staleness);
