using System.Diagnostics;
using System.Text;
using Microsoft.Extensions.Logging;
using Skein.Collectives.Connections;
using Skein.Core.Notices;
using Skein.Core.Work;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// Rank 0's side of push gossip's collectives. In each round, it waits for a contribution from every member, and sends each an answer. It
/// also tracks the membership, and serves requests for work.
/// </summary>
/// <remarks>
/// All ranks are members from the first round on. A rank stops being a member when its connection ends or it stalls. A restarted rank
/// connects as a new process, with a higher incarnation number. No round waits for it until <see cref="AdmitRestartedRanks"/> has made it a
/// member again.
/// </remarks>
internal sealed class PeerExchangeServer : PeerExchange
{
    private readonly Lock gate = new();
    private readonly Client?[] clients;
    private readonly SemaphoreSlim changed = new(0);
    private volatile bool hasRejoinRequest;

    // The answer to ranks that restart too late; null while they can still be admitted.
    private byte[]? refusal;

    // The timestamps of the latest search for stalled ranks, and of the start of rank 0's uninterrupted watching.
    private long checkedAt;
    private long watchingSince;
    private bool isFirstRoundComplete;
    private bool disposed;

    /// <summary>Starts to accept the other ranks' connections.</summary>
    public PeerExchangeServer(PushNetwork network, int maximumLength)
        : base(network, maximumLength)
    {
        clients = new Client?[network.WorldSize];
        network.Accept(ConnectionPurpose.Lifeline, ServeAsync);
    }

    /// <summary>The number of times that a restarted rank has rejoined.</summary>
    public int Restarts { get; private set; }

    /// <summary>Whether a restarted rank is waiting for <see cref="AdmitRestartedRanks"/>.</summary>
    public bool HasRejoinRequest => hasRejoinRequest;

    /// <summary>The work queue, which answers requests for chunks; null until a trainer's first fit.</summary>
    public ChunkServer? Chunks { get; set; }

    /// <inheritdoc/>
    public override byte[] RunScatterRound(string purpose, byte[] contribution, Func<byte[]?[], byte[][]> answer)
    {
        var all = new byte[]?[clients.Length];
        all[0] = contribution;
        Client[] present = WaitForContributions(purpose, all);
        byte[][] answers = answer(all);
        lock (gate)
        {
            long round = Rounds++;
            // Clients with the same answer share one frame, since it may hold a model.
            foreach (IGrouping<byte[], Client> recipients in present.GroupBy(client => answers[client.Peer]))
            {
                byte[] frame = EncodeFrame(Contribution, round, content: recipients.Key);
                foreach (Client client in recipients) SendAnswer(client, frame);
            }
        }

        return answers[0];
    }

    /// <summary>Admits the restarted ranks that are waiting. Call it between rounds, so that they take part in the next one.</summary>
    /// <param name="answerRejoinRequest">
    /// Takes a rank and its contribution to its first round. Returns the answer to that round, and whether the rank is admitted.
    /// </param>
    public void AdmitRestartedRanks(Func<int, byte[], (byte[] Answer, bool Admitted)> answerRejoinRequest)
    {
        lock (gate)
        {
            hasRejoinRequest = false;
            foreach (Client client in ListRejoiningClients())
            {
                (byte[] answer, bool admitted) = answerRejoinRequest(client.Peer, client.PendingContribution!);
                if (admitted) AddMember(client);
                SendAnswer(client, EncodeFrame(Contribution, Rounds - 1, content: answer));
            }
        }
    }

    /// <summary>Sends the work queue's progress to every rank, because even one that is too slow to ask may have to save the job.</summary>
    public void PublishQueue()
    {
        lock (gate)
        {
            foreach (Client? client in clients)
            {
                if (client is not { IsMember: true }) continue;
                byte[] progress = ChunkMessages.Encode(Chunks!.DescribeProgress(client.Peer));
                _ = client.Connection.SendAsync(EncodeFrame(QueueState, 0, content: progress));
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
            if (client is not { IsMember: true, PendingContribution: null }) continue;
            if (Stopwatch.GetElapsedTime(Math.Max(client.LastActiveAt, watchingSince), now) >= limit) Drop(client);
        }
    }

    /// <summary>Stops admitting restarted ranks. From now on, they get this answer to their first round.</summary>
    public void CloseAdmission(byte[] answer)
    {
        lock (gate)
        {
            refusal = answer;
            foreach (Client client in ListRejoiningClients()) SendAnswer(client, EncodeFrame(Contribution, Rounds, content: answer));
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

    /// <summary>Serves one process of a peer, until its connection ends or a newer process of that rank connects.</summary>
    private async Task ServeAsync(int peer, long incarnation, PeerStream stream)
    {
        await using var connection = new FrameConnection(stream, MaximumLength);
        var client = new Client(peer, incarnation, connection);
        if (!TryRegister(client)) return;
        try
        {
            while (await connection.ReceiveAsync().ConfigureAwait(false) is { } frame) HandleFrame(client, frame);
        }
        finally
        {
            RemoveMember(client);
        }
    }

    /// <summary>Returns the restarted ranks that have asked to be admitted.</summary>
    private Client[] ListRejoiningClients() =>
        [.. clients.OfType<Client>().Where(static client => client is { IsMember: false, PendingContribution: not null })];

    private static void SendAnswer(Client client, byte[] frame)
    {
        client.LastActiveAt = Stopwatch.GetTimestamp();
        client.PendingContribution = null;
        _ = client.Connection.SendAsync(frame);
    }

    /// <summary>Waits until every member has contributed to the round or is lost.</summary>
    /// <param name="purpose">The round's description, for error messages.</param>
    /// <param name="contributions">Receives each rank's contribution. A lost rank's entry stays null.</param>
    /// <returns>The clients that have contributed.</returns>
    private Client[] WaitForContributions(string purpose, byte[]?[] contributions)
    {
        TimeSpan limit = Network.Options.Timeout;
        for (long start = Stopwatch.GetTimestamp(); ;)
        {
            int[] missing;
            lock (gate)
            {
                missing = [.. Enumerable.Range(1, clients.Length - 1).Where(IsAwaited)];
                if (missing.Length == 0)
                {
                    isFirstRoundComplete = true;
                    Client[] present = [.. clients.OfType<Client>().Where(static client => client.IsMember)];
                    foreach (Client client in present) contributions[client.Peer] = client.PendingContribution;
                    return present;
                }
            }

            ReportProgress();
            Network.WaitBriefly(changed);
            if (isFirstRoundComplete) DropStalled();
            else if (Stopwatch.GetElapsedTime(start) >= limit)
            {
                throw new CollectiveTimeoutException(
                    $"rank 0 waited {limit.TotalSeconds:0.###} s for rank {RankList.Format(missing)} in {purpose}");
            }
        }
    }

    // A rank that has never connected is awaited only in the first round.
    private bool IsAwaited(int peer) =>
        clients[peer] is { } client ? client is { IsMember: true, PendingContribution: null } : !isFirstRoundComplete;

    private void Drop(Client client)
    {
        Network.Options.Logger.LogWarning(
            "rank {Peer} has made no progress for {Seconds:0.###} s, and is dropped; if a step takes so long, raise SKEIN_TIMEOUT_SECONDS",
            client.Peer, Network.Options.Timeout.TotalSeconds);
        Network.MarkDropped(client.Peer);
        Disconnect(client);
        RemoveMember(client);
        SendToAll(EncodeFrame(Dropped, client.Peer, client.Incarnation));
    }

    // The Dropped frame tells a process that still runs why its connection closes. It would otherwise assume rank 0 lost, and save.
    private static void Disconnect(Client client)
    {
        client.IsEvicted = true;
        _ = client.Connection.SendAsync(EncodeFrame(Dropped, client.Peer, client.Incarnation));
        _ = client.Connection.DisposeAsync().AsTask();
    }

    /// <summary>
    /// Records a new connection, and evicts the rank's previous process. Returns false if a newer process is already connected.
    /// </summary>
    private bool TryRegister(Client client)
    {
        Client? previous;
        lock (gate)
        {
            previous = clients[client.Peer];
            if (disposed || client.Incarnation < previous?.Incarnation) return false;
            clients[client.Peer] = client;
            if (!isFirstRoundComplete)
            {
                client.IsMember = true;
                Network.MarkAlive(client.Peer, client.Incarnation);
                if (previous is not null) Restarts++;
            }
        }

        if (previous is not null) Disconnect(previous);
        if (previous is { IsMember: true } && !client.IsMember) AnnounceLoss(previous);
        return true;
    }

    /// <summary>Makes a restarted rank a member. It first gets the pending requests and the state of every other rank.</summary>
    private void AddMember(Client client)
    {
        Restarts++;
        if (Requests != ControlRequests.None) _ = client.Connection.SendAsync(EncodeFrame(ControlRequest, (long)Requests));
        if (SetupsDiffer) _ = client.Connection.SendAsync(EncodeFrame(NoQueue, 0));
        foreach (Client otherClient in clients.OfType<Client>().Where(otherClient => otherClient != client))
        {
            _ = client.Connection.SendAsync(EncodeFrame(otherClient.IsMember ? Alive : Lost, otherClient.Peer, otherClient.Incarnation));
        }

        Network.MarkAlive(client.Peer, client.Incarnation);
        SendToAll(EncodeFrame(Alive, client.Peer, client.Incarnation));
        client.IsMember = true;
    }

    private void HandleFrame(Client client, byte[] frame)
    {
        if (client.IsEvicted) return;
        client.LastActiveAt = Stopwatch.GetTimestamp();
        (byte kind, long number, _, byte[] content) = DecodeFrame(frame);
        if (kind == ControlRequest) Request((ControlRequests)number);
        else if (kind == Leaving) Network.RecordLeavingReason(client.Peer, Encoding.UTF8.GetString(content));
        else if (kind == Chunk) GrantChunk(client, ChunkMessages.ReadRequest(content));
        else if (kind == Ping) _ = client.Connection.SendAsync(EncodeFrame(Ping, 0));
        else if (kind == Contribution) ReceiveContribution(client, number, content);
        else if (kind != Progress) throw new InvalidDataException($"rank {client.Peer} sent a message of unknown kind {kind}");
    }

    private void GrantChunk(Client client, ChunkRequest request)
    {
        if (Chunks is null || !client.IsMember) throw new InvalidDataException($"rank {client.Peer} asked for work outside a fit");
        ChunkGrant grant = Chunks.GrantChunk(client.Peer, request);
        _ = client.Connection.SendAsync(EncodeFrame(Chunk, 0, content: ChunkMessages.Encode(grant)));
    }

    private void ReceiveContribution(Client client, long number, byte[] content)
    {
        lock (gate)
        {
            if (clients[client.Peer] != client) return;
            if (client.PendingContribution is not null)
            {
                throw new InvalidDataException($"rank {client.Peer} sent its contribution to synchronization round {number} out of order");
            }

            client.PendingContribution = content;
            if (!client.IsMember)
            {
                hasRejoinRequest = true;
                Network.Options.Logger.LogInformation("rank {Peer} has restarted and is asking rank 0 to rejoin", client.Peer);
                if (refusal is not null) SendAnswer(client, EncodeFrame(Contribution, Rounds, content: refusal));
                return;
            }
        }

        changed.Release();
    }

    private void RemoveMember(Client client)
    {
        bool wasMember, wasWaiting;
        lock (gate)
        {
            wasMember = client.IsMember;
            wasWaiting = client.PendingContribution is not null;
            client.PendingContribution = null;
            if (disposed || clients[client.Peer] != client) return;
            client.IsMember = false;
        }

        if (wasMember) AnnounceLoss(client);
        else if (wasWaiting) Network.Options.Logger.LogInformation("rank {Peer} disconnected before it could rejoin", client.Peer);
    }

    private void AnnounceLoss(Client client)
    {
        Network.MarkLost(client.Peer, client.Incarnation);
        Network.Options.Logger.LogInformation("rank {Peer} disconnected from rank 0", client.Peer);
        SendToAll(EncodeFrame(Lost, client.Peer, client.Incarnation));
        changed.Release();
    }

    private void SendToAll(byte[] frame) => _ = Send(frame);

    private protected override Task Send(byte[] frame)
    {
        Task[] sent;
        lock (gate)
        {
            sent = [.. clients.OfType<Client>().Where(static client => client.IsMember)
                .Select(client => client.Connection.SendAsync(frame))];
        }

        return Task.WhenAny(Task.WhenAll(sent));
    }

    /// <summary>The latest process of a rank that has connected. It is retained after it disconnects.</summary>
    private sealed class Client(int peer, long incarnation, FrameConnection connection)
    {
        public int Peer => peer;

        public long Incarnation => incarnation;

        public FrameConnection Connection => connection;

        /// <summary>Whether rounds wait for this client.</summary>
        public bool IsMember { get; set; }

        /// <summary>Whether the client has been dropped or replaced, after which its messages are ignored.</summary>
        public bool IsEvicted { get; set; }

        /// <summary>The timestamp of the client's latest message, or of the latest answer to it.</summary>
        public long LastActiveAt { get; set; } = Stopwatch.GetTimestamp();

        /// <summary>The client's contribution to the current round; null if it has not sent one yet.</summary>
        public byte[]? PendingContribution { get; set; }
    }
}
