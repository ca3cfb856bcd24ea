using System.Collections.Concurrent;
using System.Diagnostics;
using System.Text;
using Skein.Collectives.Connections;
using Skein.Core.Work;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// The connection to rank 0 that every other rank has in push gossip, which has no process group. Its collectives are "rounds": every rank
/// sends a contribution to rank 0, and gets an answer. The same connection carries this rank's requests for work, which rank 0 answers with
/// "grants".
/// </summary>
/// <remarks>
/// The training thread sends a message, and then waits in <see cref="WaitFor"/>. A background task receives all of rank 0's messages
/// (<see cref="HandleFrame"/>). It queues the answers and grants, and records the news about other ranks: a rank is "lost" if it has
/// disconnected, and "dropped" if rank 0 has evicted it because it stalled or was replaced.
/// </remarks>
internal sealed class PeerExchangeClient : PeerExchange
{
    private readonly FrameConnection server;
    private readonly ConcurrentQueue<(long Round, byte[] Content)> answers = new();
    private readonly ConcurrentQueue<ChunkGrant> grants = new();
    private readonly SemaphoreSlim frameArrived = new(0);
    private readonly Task receiving;
    private long lastMessageAt;
    private bool hasTimedOut;

    // Why the connection has ended; null while it is open.
    private volatile string? disconnectReason;
    private volatile bool isPingUnanswered;
    // Whether rank 0 has evicted this process, and whether rank 0 is exiting because its model has diverged.
    private volatile bool isDropped;
    private volatile bool hasRankZeroDiverged;

    private PeerExchangeClient(PushNetwork network, int maximumLength, PeerStream stream)
        : base(network, maximumLength)
    {
        server = new FrameConnection(stream, MaximumLength);
        receiving = Task.Run(ReceiveAsync);
    }

    /// <summary>
    /// Whether this rank has lost rank 0, and so should save its own model. It should not if it was dropped, or if training has diverged.
    /// </summary>
    public bool MustSave => (hasTimedOut || disconnectReason is not null) && !isDropped && !hasRankZeroDiverged;

    /// <summary>The number of grants that <see cref="ReceiveGrant"/> would return without waiting.</summary>
    public int ArrivedGrants => grants.Count;

    /// <summary>The latest state of the queue that rank 0 has sent in this fit; null if there is none.</summary>
    public ChunkGrant? LatestProgress { get; private set; }

    /// <summary>Connects to rank 0, and waits for it to start if necessary.</summary>
    public static async Task<PeerExchangeClient> JoinAsync(PushNetwork network, int maximumLength, CancellationToken cancellationToken)
    {
        (PeerStream stream, _) = await network.ConnectAsync(0, ConnectionPurpose.Lifeline, cancellationToken).ConfigureAwait(false);
        return new PeerExchangeClient(network, maximumLength, stream);
    }

    /// <inheritdoc/>
    public override void ThrowIfLost()
    {
        base.ThrowIfLost();
        if (disconnectReason is { } reason) throw CreateLostError("training", reason);
    }

    /// <inheritdoc/>
    public override byte[] RunScatterRound(string purpose, byte[] contribution, Func<byte[]?[], byte[][]> answer)
    {
        long round = Rounds++;
        _ = server.SendAsync(EncodeFrame(Contribution, round, content: contribution));
        (long answered, byte[] content) = WaitFor(answers, purpose);
        // A rejoining rank learns the current round number from the answer to its first round.
        if (round == 0) Rounds = answered + 1;
        return answered == Rounds - 1 ? content : throw CreateLostError(purpose, $"it answered round {answered} instead of {round}");
    }

    /// <summary>Asks rank 0 for a chunk, which is a part of a global batch, without waiting for the answer.</summary>
    public void RequestChunk(ChunkRequest request) => _ = server.SendAsync(EncodeFrame(Chunk, 0, content: ChunkMessages.Encode(request)));

    /// <summary>Waits for the answer to the oldest <see cref="RequestChunk"/>.</summary>
    public ChunkGrant ReceiveGrant() => WaitFor(grants, "training");

    public void DiscardGrants()
    {
        grants.Clear();
        LatestProgress = null;
    }

    /// <inheritdoc/>
    public override async ValueTask DisposeAsync()
    {
        await server.DisposeAsync().ConfigureAwait(false);
        await receiving.ConfigureAwait(false);
    }

    private protected override async Task Send(byte[] frame)
    {
        try
        {
            await server.SendAsync(frame).ConfigureAwait(false);
        }
        catch (IOException)
        {
            // Rank 0 is gone, and there is no other recipient.
        }
    }

    /// <summary>
    /// Waits for the next message of a queue. The timeout restarts with every message from rank 0 except a ping's reply. After half of the
    /// timeout, a ping tests whether rank 0's process still responds.
    /// </summary>
    private T WaitFor<T>(ConcurrentQueue<T> messages, string purpose)
    {
        TimeSpan limit = Network.Options.Timeout;
        long start = Stopwatch.GetTimestamp();
        bool hasPinged = false;
        while (true)
        {
            // The reason is read before the queue, because rank 0 may answer and then disconnect.
            string? reason = disconnectReason;
            if (messages.TryDequeue(out T? message)) return message;
            if (reason is not null) throw CreateLostError(purpose, reason);
            TimeSpan silence = Stopwatch.GetElapsedTime(Math.Max(start, Volatile.Read(ref lastMessageAt)));
            if (silence >= limit) break;
            bool isOverdue = silence >= limit / 2;
            if (isOverdue && !hasPinged) SendPing();
            hasPinged = isOverdue;
            Network.WaitBriefly(frameArrived);
        }

        // Rank 0 counts as dropped only if it ignored the ping. If it is merely busy, it may still finish the job alone.
        if (isPingUnanswered) Network.MarkDropped(0);
        hasTimedOut = true;
        throw new CollectiveTimeoutException(
            $"rank {Network.Rank} waited {limit.TotalSeconds:0.###} s for rank 0 in {purpose}, without any sign of its progress; if its "
            + "steps take that long, raise SKEIN_TIMEOUT_SECONDS");
    }

    private void SendPing()
    {
        isPingUnanswered = true;
        _ = Send(EncodeFrame(Ping, 0));
    }

    private PeerLostException CreateLostError(string purpose, string reason) => new(isDropped
        ? $"rank {Network.Rank} was dropped, because it made no progress or a restarted process replaced it; the job continues without it"
        : $"rank 0 was lost ({reason}{Network.ReasonOf(0)}) while rank {Network.Rank} needed it in {purpose}; stochastic gradient push "
            + "survives the failure of any rank except 0");

    private async Task ReceiveAsync()
    {
        try
        {
            while (await server.ReceiveAsync().ConfigureAwait(false) is { } frame)
            {
                HandleFrame(frame);
                if (frameArrived.CurrentCount == 0) frameArrived.Release();
            }

            disconnectReason = "its connection ended";
        }
        catch (InvalidDataException error)
        {
            disconnectReason = error.Message;
        }

        frameArrived.Release();
    }

    private void HandleFrame(byte[] frame)
    {
        // The number is the round of an answer, the rank that the news is about, the flags of a control request, or 1 if rank 0 leaves
        // because it has diverged. The incarnation tells the processes of a restarted rank apart.
        (byte kind, long number, long incarnation, byte[] content) = DecodeFrame(frame);
        if (kind is Lost or Alive or Dropped && (number <= 0 || number >= Network.WorldSize))
        {
            throw new InvalidDataException($"received a message about the invalid rank {number}");
        }

        if (kind == Ping) isPingUnanswered = false;
        else Volatile.Write(ref lastMessageAt, Stopwatch.GetTimestamp());

        if (kind is Chunk or QueueState) LatestProgress = ChunkMessages.ReadGrant(content);

        // A save without a stop concerns only rank 0, which writes it.
        if (kind == ControlRequest && number != (long)ControlRequests.Save) TryAddRequests((ControlRequests)number);
        else if (kind == NoQueue) SetupsDiffer = true;
        else if (kind == Contribution) answers.Enqueue((number, content));
        else if (kind == Chunk) grants.Enqueue(LatestProgress!);
        else if (kind == Lost) Network.MarkLost((int)number, incarnation);
        else if (kind == Alive) Network.MarkAlive((int)number, incarnation);
        else if (kind == Dropped && number == Network.Rank) isDropped = true;
        else if (kind == Dropped) Network.MarkDropped((int)number);
        else if (kind == Leaving)
        {
            hasRankZeroDiverged = number != 0;
            Network.RecordLeavingReason(0, Encoding.UTF8.GetString(content));
        }
    }
}
