using System.Collections.Concurrent;
using System.Diagnostics;
using System.Text;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Core;

namespace Skein.Training;

/// <summary>The side of a meeting of all ranks but 0.</summary>
internal sealed class PeerExchangeClient : PeerExchange
{
    private readonly FrameConnection server;
    private readonly ConcurrentQueue<(long Round, byte[] Content)> answers = new();
    private readonly ConcurrentQueue<ChunkGrant> grants = new();
    private readonly SemaphoreSlim changed = new(0);
    private readonly Task receiving;
    private long lastMessageAt;
    private bool hasTimedOut;

    // Why the connection has ended; null while it is open.
    private volatile string? disconnectReason;
    private volatile bool isPingUnanswered;
    private volatile bool isDropped;
    private volatile bool hasRankZeroDiverged;

    private PeerExchangeClient(PushNetwork network, int maximumLength, PeerStream stream)
        : base(network, maximumLength)
    {
        server = new FrameConnection(stream, MaximumLength);
        receiving = Task.Run(ReceiveAsync);
    }

    /// <summary>Whether the job has ended with rank 0, and this rank's model is worth saving in its place.</summary>
    public bool MustSave => (hasTimedOut || disconnectReason is not null) && !isDropped && !hasRankZeroDiverged;

    /// <summary>The number of grants that <see cref="ReceiveGrant"/> would return without waiting.</summary>
    public int ArrivedGrants => grants.Count;

    /// <summary>The latest state of the queue that rank 0 has sent in this fit; null if there is none.</summary>
    public ChunkGrant? LatestProgress { get; private set; }

    /// <summary>Waits until rank 0 is there.</summary>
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
        // Who comes later is told in its first round at which one the others are.
        if (round == 0) Rounds = answered + 1;
        return answered == Rounds - 1 ? content : throw CreateLostError(purpose, $"it answered round {answered} instead of {round}");
    }

    /// <summary>Asks rank 0 for a chunk, without waiting.</summary>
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
            // Rank 0 is gone, and nobody else would hear it.
        }
    }

    private T WaitFor<T>(ConcurrentQueue<T> messages, string purpose)
    {
        TimeSpan limit = Network.Options.Timeout;
        long start = Stopwatch.GetTimestamp();
        bool hasPinged = false;
        while (true)
        {
            // Read first, because rank 0 may answer and then leave.
            string? reason = disconnectReason;
            if (messages.TryDequeue(out T? message)) return message;
            if (reason is not null) throw CreateLostError(purpose, reason);
            TimeSpan silence = Stopwatch.GetElapsedTime(Math.Max(start, Volatile.Read(ref lastMessageAt)));
            if (silence >= limit) break;
            bool isOverdue = silence >= limit / 2;
            if (isOverdue && !hasPinged) SendPing();
            hasPinged = isOverdue;
            Network.WaitBriefly(changed);
        }

        // A rank 0 that is only busy still answers a ping, and may finish the job alone.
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
                if (changed.CurrentCount == 0) changed.Release();
            }

            disconnectReason = "its connection ended";
        }
        catch (InvalidDataException error)
        {
            disconnectReason = error.Message;
        }

        changed.Release();
    }

    private void HandleFrame(byte[] frame)
    {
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
