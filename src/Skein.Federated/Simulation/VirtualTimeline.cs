using Skein.Core.Numerics;

namespace Skein.Federated.Simulation;

/// <summary>
/// Decides which simulated clients contribute to each federated round, by simulating how long each one trains. Its clock is virtual: the
/// result depends only on the seed and the clients' profiles, not on the real time that the simulation takes. It trains nothing itself.
/// </summary>
/// <param name="seed">The seed of client sampling and dropout.</param>
/// <param name="clients">The total number of clients.</param>
/// <param name="perRound">The number of clients that train at once.</param>
/// <param name="dropout">The probability that a selected client sends no update.</param>
/// <param name="profiles">Returns a client's sampling weight and availability; null if all clients are alike.</param>
/// <param name="trainingSeconds">Returns the virtual seconds for which a client trains.</param>
internal sealed class VirtualTimeline(
    long seed, int clients, int perRound, double dropout, Func<int, ClientProfile>? profiles, Func<int, double> trainingSeconds)
{
    // Under buffered aggregation, the clients that are still training, ordered by the time at which they finish.
    private readonly PriorityQueue<RunningClient, (double End, int Client)> training = new();
    private readonly HashSet<int> busy = [];
    private double now;

    /// <summary>Simulates a synchronous round: the selected clients start together, and the first ones to finish count.</summary>
    /// <param name="drawn">The selected clients, and whether each drops out.</param>
    /// <param name="model">The global parameters from which they start.</param>
    /// <param name="max">The number of updates to wait for. The round has fewer if too many clients drop out.</param>
    public RoundSelection RunSynchronous(IReadOnlyList<(int Client, bool DropsOut)> drawn, float[] model, int max)
    {
        int[] responding = [.. drawn.Where(static entry => !entry.DropsOut).Select(static entry => entry.Client)];
        (int Client, double Seconds)[] finishers =
        [
            .. responding.Select(client => (Client: client, Seconds: trainingSeconds(client)))
                .OrderBy(static entry => entry.Seconds).ThenBy(static entry => entry.Client).Take(max),
        ];
        if (finishers.Length > 0) now += finishers[^1].Seconds;

        int[] selected = [.. drawn.Select(static entry => entry.Client)];
        int[] arrived = [.. finishers.Select(static entry => entry.Client).Order()];
        Upload[] arrivals = [.. arrived.Select(client => new Upload(client, model, Staleness: 0))];
        return new RoundSelection(selected, [.. selected.Except(arrived)], arrivals, now) { Late = responding.Length - arrived.Length };
    }

    /// <summary>
    /// Simulates a round of buffered asynchronous aggregation (FedBuff): whenever a client finishes, another one starts, and the round ends
    /// when the buffer is full. Clients that are still training carry over to later rounds, where their updates are stale.
    /// </summary>
    /// <param name="round">The round number.</param>
    /// <param name="model">The global parameters for the clients that start in this round.</param>
    /// <param name="updates">The buffer size. The round has fewer updates if no client is left training.</param>
    public RoundSelection RunBuffered(int round, float[] model, int updates)
    {
        // Copied, because a client may finish in a later round, after the global parameters have changed.
        float[] snapshot = [.. model];
        (int Client, bool DropsOut)[] drawn = [.. Draw(round, perRound - training.Count + updates)];
        new SplitMix64(seed, long.MinValue + round).Shuffle<(int Client, bool DropsOut)>(drawn);
        var waiting = new Queue<(int Client, bool DropsOut)>(drawn);
        var arrivals = new List<Upload>();
        var dropped = new List<int>();
        while (arrivals.Count < updates)
        {
            // Start clients until perRound of them train.
            while (training.Count < perRound && waiting.TryDequeue(out (int Client, bool DropsOut) next))
            {
                busy.Add(next.Client);
                training.Enqueue(new RunningClient(next.DropsOut, snapshot, round), (now + trainingSeconds(next.Client), next.Client));
            }

            // Advance the clock to the next client that finishes.
            if (!training.TryDequeue(out RunningClient running, out (double End, int Client) finished)) break;
            now = finished.End;
            busy.Remove(finished.Client);
            if (running.DropsOut) dropped.Add(finished.Client);
            else arrivals.Add(new Upload(finished.Client, running.Model, Staleness: round - running.Round));
        }

        IEnumerable<int> started = drawn[..^waiting.Count].Select(static entry => entry.Client).Order();
        return new RoundSelection([.. started], [.. dropped.Order()], [.. arrivals.OrderBy(static arrival => arrival.Client)], now);
    }

    /// <summary>
    /// Samples up to <paramref name="count"/> clients by weight, among those that are available and not still training. Returns them in
    /// ascending order, and whether each drops out.
    /// </summary>
    public IReadOnlyList<(int Client, bool DropsOut)> Draw(int round, int count)
    {
        if (profiles is null && busy.Count == 0) return ClientSampler.Draw(seed, round, clients, Math.Min(count, clients), dropout);
        var random = new SplitMix64(seed, -1L - round);
        // Keep the clients with the largest random keys, so that memory grows only with the count (Efraimidis and Spirakis 2006,
        // "Weighted random sampling with a reservoir").
        var drawn = new PriorityQueue<int, double>();
        for (int client = 0; client < clients; client++)
        {
            ClientProfile? profile = profiles?.Invoke(client);
            bool isAvailable = random.NextDouble() < (profile?.Availability ?? 1);
            double key = Math.Log(1 - random.NextDouble()) / (profile?.Weight ?? 1);
            if (busy.Contains(client) || !isAvailable) continue;
            if (drawn.Count < count) drawn.Enqueue(client, key);
            else drawn.EnqueueDequeue(client, key);
        }

        return ClientSampler.DropOut(ref random, [.. drawn.UnorderedItems.Select(static item => item.Element).Order()], dropout);
    }

    private readonly record struct RunningClient(bool DropsOut, float[] Model, int Round);
}

/// <summary>The clients of one simulated round.</summary>
/// <param name="Selected">The clients that were sent a model in this round, in ascending order.</param>
/// <param name="Dropped">The clients whose updates did not arrive, or arrived too late.</param>
/// <param name="Arrivals">The clients whose updates count, in ascending order.</param>
/// <param name="Seconds">The virtual time at the end of the round.</param>
internal sealed record RoundSelection(
    IReadOnlyList<int> Selected, IReadOnlyList<int> Dropped, IReadOnlyList<Upload> Arrivals, double Seconds)
{
    /// <summary>The number of dropped clients whose updates arrived too late.</summary>
    public int Late { get; init; }
}

/// <summary>A client whose update arrives in time for a round.</summary>
/// <param name="Client">The client's index.</param>
/// <param name="Model">The global parameters from which the client started.</param>
/// <param name="Staleness">The number of rounds since the client started.</param>
internal readonly record struct Upload(int Client, float[] Model, int Staleness);
