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
    private volatile bool hasRejoinRequest;
    private byte[]? refusal;
    private long checkedAt;
    private long watchingSince;
    private bool isFirstRoundComplete;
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

    /// <summary>True if somebody waits for <see cref="AdmitRestartedRanks"/>.</summary>
    public bool HasRejoinRequest => hasRejoinRequest;

    /// <summary>Answers the requests for chunks; null until a trainer's first fit.</summary>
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
            // Guests with the same answer share one frame, since it may hold a model.
            foreach (IGrouping<byte[], Client> recipients in present.GroupBy(client => answers[client.Peer]))
            {
                byte[] frame = EncodeFrame(Contribution, round, content: recipients.Key);
                foreach (Client client in recipients) SendAnswer(client, frame);
            }
        }

        return answers[0];
    }

    /// <summary>Lets those in who have come back. Between rounds, so that they take part in the next one.</summary>
    /// <param name="answerRejoinRequest">
    /// From a rank and what it brought to its first round makes the answer to that, and says whether it is let in.
    /// </param>
    public void AdmitRestartedRanks(Func<int, byte[], (byte[] SendAnswer, bool Admitted)> answerRejoinRequest)
    {
        lock (gate)
        {
            hasRejoinRequest = false;
            foreach (Client client in ListClientsAwaitingAdmission())
            {
                (byte[] answer, bool admitted) = answerRejoinRequest(client.Peer, client.PendingContribution!);
                if (admitted) AddMember(client);
                SendAnswer(client, EncodeFrame(Contribution, Rounds - 1, content: answer));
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

    /// <summary>From now on nobody is let in; who comes is given this answer to its first round.</summary>
    public void CloseAdmission(byte[] answer)
    {
        lock (gate)
        {
            refusal = answer;
            foreach (Client client in ListClientsAwaitingAdmission()) SendAnswer(client, EncodeFrame(Contribution, Rounds, content: answer));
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

    /// <summary>Those who came after the first round, and have asked to be let in.</summary>
    private Client[] ListClientsAwaitingAdmission() => [.. clients.OfType<Client>().Where(static client => client is { IsMember: false, PendingContribution: not null })];

    private static void SendAnswer(Client client, byte[] frame)
    {
        client.LastActiveAt = Stopwatch.GetTimestamp();
        client.PendingContribution = null;
        _ = client.Connection.SendAsync(frame);
    }

    /// <param name="purpose">What the round is for.</param>
    /// <param name="contributions">Gets what each has brought; stays null for those that are lost.</param>
    /// <returns>Those who brought something.</returns>
    private Client[] WaitForContributions(string purpose, byte[]?[] contributions)
    {
        TimeSpan limit = Network.Options.Timeout;
        for (long start = Stopwatch.GetTimestamp(); ;)
        {
            int[] missing;
            lock (gate)
            {
                missing = [.. Enumerable.Range(1, clients.Length - 1)
                    .Where(peer => clients[peer] is { } client ? client is { IsMember: true, PendingContribution: null } : !isFirstRoundComplete)];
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

    // A process that still runs must not conclude from its closed connection that rank 0 is lost, and save.
    private static void Disconnect(Client client)
    {
        client.IsEvicted = true;
        _ = client.Connection.SendAsync(EncodeFrame(Dropped, client.Peer, client.Incarnation));
        _ = client.Connection.DisposeAsync().AsTask();
    }

    /// <returns>False when there is no place for it: a later process of that rank is here.</returns>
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

    /// <summary>Lets a newcomer take part. It hears who the others are before it gets its answer.</summary>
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
            (wasMember, wasWaiting) = (client.IsMember, client.PendingContribution is not null);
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
            sent = [.. clients.OfType<Client>().Where(static client => client.IsMember).Select(client => client.Connection.SendAsync(frame))];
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
        public bool IsMember { get; set; }

        /// <summary>True if it has been dropped or replaced, after which its messages are ignored.</summary>
        public bool IsEvicted { get; set; }

        /// <summary>The timestamp of its latest message, or of the end of its latest wait.</summary>
        public long LastActiveAt { get; set; } = Stopwatch.GetTimestamp();

        /// <summary>The message that it brought to the round that is under way.</summary>
        public byte[]? PendingContribution { get; set; }
    }
}
