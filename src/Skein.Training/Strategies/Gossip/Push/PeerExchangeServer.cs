using System.Diagnostics;
using System.Text;
using Microsoft.Extensions.Logging;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Core;

namespace Skein.Training;

/// <summary>
/// Rank 0's side of a meeting: waits for all who are alive, and knows who is not by their connections. Who comes after the
/// first round waits until it is admitted, and no round waits for it before.
/// </summary>
internal sealed class PeerExchangeServer : PeerExchange
{
    private readonly Lock gate = new();
    private readonly Client?[] clients;
    private readonly SemaphoreSlim changed = new(0);
    private volatile bool asked;
    private byte[]? farewell;
    private long checkedAt;
    private long watchingSince;
    private bool begun;
    private bool disposed;

    /// <summary>Lets the others come from now on.</summary>
    public PeerExchangeServer(PushNetwork network, int maximumLength)
        : base(network, maximumLength)
    {
        clients = new Client?[network.WorldSize];
        network.Accept(ConnectionPurpose.Lifeline, ServeAsync);
    }

    /// <summary>The number of times that a rank came that had been there before, and was let in.</summary>
    public int Restarts { get; private set; }

    /// <summary>True if somebody waits for <see cref="Admit"/>.</summary>
    public bool IsAsked => asked;

    /// <summary>Answers the requests for chunks; null until a trainer's first fit.</summary>
    public ChunkServer? Chunks { get; set; }

    /// <inheritdoc/>
    public override byte[] Scatter(string what, byte[] mine, Func<byte[]?[], byte[][]> answer)
    {
        var all = new byte[]?[clients.Length];
        all[0] = mine;
        Client[] present = WaitForAll(what, all);
        byte[][] answers = answer(all);
        lock (gate)
        {
            long round = Rounds++;
            // Guests with the same answer share one frame, since it may hold a model.
            foreach (IGrouping<byte[], Client> alike in present.GroupBy(client => answers[client.Peer]))
            {
                byte[] frame = Frame(Bring, round, content: alike.Key);
                foreach (Client client in alike) Answer(client, frame);
            }
        }

        return answers[0];
    }

    /// <summary>Lets those in who have come back. Between rounds, so that they take part in the next one.</summary>
    /// <param name="welcome">
    /// From a rank and what it brought to its first round makes the answer to that, and says whether it is let in.
    /// </param>
    public void Admit(Func<int, byte[], (byte[] Answer, bool Admitted)> welcome)
    {
        lock (gate)
        {
            asked = false;
            foreach (Client client in Waiting())
            {
                (byte[] answer, bool admitted) = welcome(client.Peer, client.Brought!);
                if (admitted) Seat(client);
                Answer(client, Frame(Bring, Rounds - 1, content: answer));
            }
        }
    }

    /// <summary>Tells every rank which chunks are trained, since even one that is too slow to ask may have to save the job.</summary>
    public void PublishQueue()
    {
        lock (gate)
        {
            foreach (Client? client in clients)
            {
                if (client is not { IsSeated: true }) continue;
                byte[] progress = ChunkMessages.Encode(Chunks!.Describe(client.Peer));
                _ = client.Connection.SendAsync(Frame(QueueState, 0, content: progress));
            }
        }
    }

    /// <summary>Drops the ranks that have been silent for the timeout, unless they wait for rank 0.</summary>
    public void DropStalled()
    {
        TimeSpan limit = Network.Options.Timeout;
        long now = Stopwatch.GetTimestamp();
        // After a long pause of its own, as in a callback that all ranks run, rank 0 gives the others the whole timeout again.
        if (Stopwatch.GetElapsedTime(checkedAt, now) > limit / 2) watchingSince = now;
        checkedAt = now;
        foreach (Client? client in clients)
        {
            if (client is not { IsSeated: true, Brought: null }) continue;
            if (Stopwatch.GetElapsedTime(Math.Max(client.HeardAt, watchingSince), now) >= limit) Drop(client);
        }
    }

    /// <summary>From now on nobody is let in; who comes is given this answer to its first round.</summary>
    public void Close(byte[] answer)
    {
        lock (gate)
        {
            farewell = answer;
            foreach (Client client in Waiting()) Answer(client, Frame(Bring, Rounds, content: answer));
        }
    }

    /// <inheritdoc/>
    public override async ValueTask DisposeAsync()
    {
        Client[] all;
        lock (gate)
        {
            disposed = true;
            all = [.. clients.OfType<Client>()];
        }

        await Task.WhenAll(all.Select(static client => client.Connection.DisposeAsync().AsTask())).ConfigureAwait(false);
    }

    /// <summary>Serves a process of a peer until its connection ends, or a later process of that rank comes.</summary>
    private async Task ServeAsync(int peer, long incarnation, PeerStream stream)
    {
        await using var connection = new FrameConnection(stream, MaximumLength);
        var client = new Client(peer, incarnation, connection);
        if (!Enter(client)) return;
        try
        {
            while (await connection.ReceiveAsync().ConfigureAwait(false) is { } frame) HandleFrame(client, frame);
        }
        finally
        {
            Leave(client);
        }
    }

    /// <summary>Those who came after the first round, and have asked to be let in.</summary>
    private Client[] Waiting() => [.. clients.OfType<Client>().Where(static client => client is { IsSeated: false, Brought: not null })];

    private static void Answer(Client client, byte[] frame)
    {
        client.HeardAt = Stopwatch.GetTimestamp();
        client.Brought = null;
        _ = client.Connection.SendAsync(frame);
    }

    /// <param name="what">What the round is for.</param>
    /// <param name="brought">Gets what each has brought; stays null for those that are lost.</param>
    /// <returns>Those who brought something.</returns>
    private Client[] WaitForAll(string what, byte[]?[] brought)
    {
        TimeSpan limit = Network.Options.Timeout;
        for (long start = Stopwatch.GetTimestamp(); ;)
        {
            int[] missing;
            lock (gate)
            {
                missing = [.. Enumerable.Range(1, clients.Length - 1)
                    .Where(peer => clients[peer] is { } client ? client is { IsSeated: true, Brought: null } : !begun)];
                if (missing.Length == 0)
                {
                    begun = true;
                    Client[] present = [.. clients.OfType<Client>().Where(static client => client.IsSeated)];
                    foreach (Client client in present) brought[client.Peer] = client.Brought;
                    return present;
                }
            }

            ReportProgress();
            Network.WaitBriefly(changed);
            if (begun) DropStalled();
            else if (Stopwatch.GetElapsedTime(start) >= limit)
            {
                throw new CollectiveTimeoutException(
                    $"rank 0 waited {limit.TotalSeconds:0.###} s for rank {RankList.Format(missing)} in {what}");
            }
        }
    }

    private void Drop(Client client)
    {
        Network.Options.Logger.LogWarning(
            "rank {Peer} has made no progress for {Seconds:0.###} s, and is dropped; if a step takes so long, raise SKEIN_TIMEOUT_SECONDS",
            client.Peer, Network.Options.Timeout.TotalSeconds);
        Network.MarkDropped(client.Peer);
        Dismiss(client);
        Leave(client);
        Tell(Frame(Dropped, client.Peer, client.Incarnation));
    }

    // A process that still runs must not conclude from its closed connection that rank 0 is lost, and save.
    private static void Dismiss(Client client)
    {
        client.IsDismissed = true;
        _ = client.Connection.SendAsync(Frame(Dropped, client.Peer, client.Incarnation));
        _ = client.Connection.DisposeAsync().AsTask();
    }

    /// <returns>False when there is no place for it: a later process of that rank is here.</returns>
    private bool Enter(Client client)
    {
        Client? former;
        lock (gate)
        {
            former = clients[client.Peer];
            if (disposed || client.Incarnation < former?.Incarnation) return false;
            clients[client.Peer] = client;
            if (!begun)
            {
                client.IsSeated = true;
                Network.MarkAlive(client.Peer, client.Incarnation);
                if (former is not null) Restarts++;
            }
        }

        if (former is not null) Dismiss(former);
        if (former is { IsSeated: true } && !client.IsSeated) SayLost(former);
        return true;
    }

    /// <summary>Lets a newcomer take part. It hears who the others are before it gets its answer.</summary>
    private void Seat(Client client)
    {
        Restarts++;
        if (Requests != ControlRequests.None) _ = client.Connection.SendAsync(Frame(Requested, (long)Requests));
        if (SetupsDiffer) _ = client.Connection.SendAsync(Frame(NoQueue, 0));
        foreach (Client other in clients.OfType<Client>().Where(other => other != client))
        {
            _ = client.Connection.SendAsync(Frame(other.IsSeated ? Alive : Lost, other.Peer, other.Incarnation));
        }

        Network.MarkAlive(client.Peer, client.Incarnation);
        Tell(Frame(Alive, client.Peer, client.Incarnation));
        client.IsSeated = true;
    }

    private void HandleFrame(Client client, byte[] frame)
    {
        if (client.IsDismissed) return;
        client.HeardAt = Stopwatch.GetTimestamp();
        (byte kind, long number, _, byte[] content) = Read(frame);
        if (kind == Requested) Request((ControlRequests)number);
        else if (kind == Leaving) Network.Explain(client.Peer, Encoding.UTF8.GetString(content));
        else if (kind == Chunk) Grant(client, ChunkMessages.ReadRequest(content));
        else if (kind == Ping) _ = client.Connection.SendAsync(Frame(Ping, 0));
        else if (kind == Bring) Collect(client, number, content);
        else if (kind != Progress) throw new InvalidDataException($"rank {client.Peer} sent a message of unknown kind {kind}");
    }

    private void Grant(Client client, ChunkRequest request)
    {
        if (Chunks is null || !client.IsSeated) throw new InvalidDataException($"rank {client.Peer} asked for work outside a fit");
        ChunkGrant grant = Chunks.GrantChunk(client.Peer, request);
        _ = client.Connection.SendAsync(Frame(Chunk, 0, content: ChunkMessages.Encode(grant)));
    }

    private void Collect(Client client, long number, byte[] content)
    {
        lock (gate)
        {
            if (clients[client.Peer] != client) return;
            if (client.Brought is not null)
            {
                throw new InvalidDataException($"rank {client.Peer} sent its contribution to synchronization round {number} out of order");
            }

            client.Brought = content;
            if (!client.IsSeated)
            {
                asked = true;
                Network.Options.Logger.LogInformation("rank {Peer} has restarted and is asking rank 0 to rejoin", client.Peer);
                if (farewell is not null) Answer(client, Frame(Bring, Rounds, content: farewell));
                return;
            }
        }

        changed.Release();
    }

    private void Leave(Client client)
    {
        bool wasSeated, wasWaiting;
        lock (gate)
        {
            (wasSeated, wasWaiting) = (client.IsSeated, client.Brought is not null);
            client.Brought = null;
            if (disposed || clients[client.Peer] != client) return;
            client.IsSeated = false;
        }

        if (wasSeated) SayLost(client);
        else if (wasWaiting) Network.Options.Logger.LogInformation("rank {Peer} disconnected before it could rejoin", client.Peer);
    }

    private void SayLost(Client client)
    {
        Network.MarkLost(client.Peer, client.Incarnation);
        Network.Options.Logger.LogInformation("rank {Peer} disconnected from rank 0", client.Peer);
        Tell(Frame(Lost, client.Peer, client.Incarnation));
        changed.Release();
    }

    private void Tell(byte[] frame) => _ = Send(frame);

    private protected override Task Send(byte[] frame)
    {
        Task[] sent;
        lock (gate)
        {
            sent = [.. clients.OfType<Client>().Where(static client => client.IsSeated).Select(client => client.Connection.SendAsync(frame))];
        }

        return Task.WhenAny(Task.WhenAll(sent));
    }

    /// <summary>The latest process of a rank that has come, also when it is gone.</summary>
    private sealed class Client(int peer, long incarnation, FrameConnection connection)
    {
        public int Peer => peer;

        public long Incarnation => incarnation;

        public FrameConnection Connection => connection;

        /// <summary>True if the rounds wait for it.</summary>
        public bool IsSeated { get; set; }

        /// <summary>True if it has been dropped or replaced, after which its messages are ignored.</summary>
        public bool IsDismissed { get; set; }

        /// <summary>The timestamp of its latest message, or of the end of its latest wait.</summary>
        public long HeardAt { get; set; } = Stopwatch.GetTimestamp();

        /// <summary>The message that it brought to the round that is under way.</summary>
        public byte[]? Brought { get; set; }
    }
}
