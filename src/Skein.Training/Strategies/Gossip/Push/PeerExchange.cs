using System.Diagnostics;
using System.Text;
using Skein.Collectives.Connections;
using Skein.Core;
using Skein.Core.Wire;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// The fault-tolerant collectives of push gossip, which has no process group. In each round, every peer sends a contribution to rank 0, and
/// rank 0 sends an answer to each peer. Rank 0 uses <see cref="PeerExchangeServer"/>, and the other ranks use
/// <see cref="PeerExchangeClient"/>.
/// </summary>
/// <remarks>
/// A round waits for a peer as long as that peer sends heartbeats, and does not wait for a lost peer. Only rank 0 must not fail. One thread
/// calls the rounds.
/// </remarks>
internal abstract class PeerExchange : IAsyncDisposable
{
    // The kinds of frames.
    private protected const byte Contribution = 1;    // A peer's contribution to a round, or rank 0's answer.
    private protected const byte ControlRequest = 2;  // A request to save or stop.
    private protected const byte Lost = 3;            // A rank has disconnected.
    private protected const byte Alive = 4;           // A rank is a member.
    private protected const byte Leaving = 5;         // The error with which the sender is about to exit.
    private protected const byte Progress = 6;        // A heartbeat.
    private protected const byte Chunk = 7;           // A request for a part of a batch, or rank 0's grant.
    private protected const byte Dropped = 8;         // Rank 0 has evicted a stalled or replaced process.
    private protected const byte Ping = 9;            // A check that rank 0's process still responds, or its reply.
    private protected const byte NoQueue = 10;        // The ranks train without the work queue.
    private protected const byte QueueState = 11;     // The progress of the work queue.

    private const int ReportsPerTimeout = 20;

    // A failing process may exit at once, so it waits this long for its error to be sent.
    private static readonly TimeSpan LeavingMessageTimeout = TimeSpan.FromSeconds(1);

    private int requests;
    private long reportedAt = Stopwatch.GetTimestamp();

    private protected PeerExchange(PushNetwork network, int maximumLength)
    {
        Network = network;
        // With room for the header that EncodeFrame adds.
        MaximumLength = checked(maximumLength + 64);
    }

    /// <summary>The requests to save or stop that have arrived. They are used when the peers train without the work queue.</summary>
    public ControlRequests Requests => (ControlRequests)Volatile.Read(ref requests);

    /// <summary>Whether the current training run has no work queue, because the peers' data or settings differ.</summary>
    public bool SetupsDiffer { get; set; }

    private protected PushNetwork Network { get; }

    /// <summary>The maximum length of a frame, in bytes.</summary>
    public int MaximumLength { get; }

    /// <summary>The number of rounds so far. All peers run the same rounds in the same order, except those before they joined.</summary>
    public long Rounds { get; private protected set; }

    /// <summary>Sends requests to save or stop to all peers, unless they have been sent already. Thread-safe.</summary>
    public void Request(ControlRequests newRequests)
    {
        if (TryAddRequests(newRequests)) _ = Send(EncodeFrame(ControlRequest, (long)Requests));
    }

    /// <summary>Returns the requests, and clears all but those to stop.</summary>
    public ControlRequests ConsumeRequests() =>
        (ControlRequests)Interlocked.And(ref requests, (int)(ControlRequests.Cancel | ControlRequests.Finish));

    /// <summary>Sends a heartbeat, which restarts the timeout of peers that wait for this one. Most calls send nothing.</summary>
    public void ReportProgress()
    {
        if (Stopwatch.GetElapsedTime(reportedAt) < Network.Options.Timeout / ReportsPerTimeout) return;
        reportedAt = Stopwatch.GetTimestamp();
        _ = Send(EncodeFrame(Progress, 0));
    }

    /// <summary>Sends the error with which this peer may soon exit; null withdraws it. Blocks for at most a second.</summary>
    public void ExplainLeaving(Exception? error)
    {
        string reason = error is null ? "" : LeavingReason.Of(error, Network.Options.Secret);
        byte[] frame = EncodeFrame(Leaving, error is DivergenceException ? 1 : 0, content: Encoding.UTF8.GetBytes(reason));
        Send(frame).Wait(LeavingMessageTimeout);
    }

    /// <summary>
    /// Clears the requests, so that they do not affect the next training run. Call it between the two rounds at the end of a run: all
    /// requests have arrived before the first round's answer, and no peer starts the next run before the second round's answer.
    /// </summary>
    public void ClearStopRequest() => Volatile.Write(ref requests, 0);

    /// <summary>Throws if rank 0 is lost, because further training could not be completed.</summary>
    /// <exception cref="Skein.Collectives.PeerLostException">Rank 0 is lost.</exception>
    public virtual void ThrowIfLost() => Network.ThrowIfAbandoned();

    /// <summary>Sends this peer's contribution to rank 0, and returns rank 0's answer. Collective.</summary>
    /// <param name="purpose">The round's description, for error messages.</param>
    /// <param name="contribution">This peer's data.</param>
    /// <param name="answer">Computes the answer on rank 0, from the contributions by rank. A lost peer's contribution is null.</param>
    /// <exception cref="Skein.Collectives.SkeinException">A peer did not contribute in time, or rank 0 is lost.</exception>
    public byte[] RunRound(string purpose, byte[] contribution, Func<byte[]?[], byte[]> answer) =>
        RunScatterRound(purpose, contribution, all => [.. Enumerable.Repeat(answer(all), all.Length)]);

    /// <summary>Runs a <see cref="RunRound"/> with a separate answer for each rank, and returns this rank's.</summary>
    public abstract byte[] RunScatterRound(string purpose, byte[] contribution, Func<byte[]?[], byte[][]> answer);

    /// <summary>Returns the bitwise OR of all peers' flags, in one round.</summary>
    public int AllReduceFlags(string purpose, int local)
    {
        byte[] answer = RunRound(purpose, BitConverter.GetBytes(local), static all =>
            BitConverter.GetBytes(all.OfType<byte[]>().Aggregate(0, static (union, flags) => union | new FrameReader(flags).ReadInt32())));
        return new FrameReader(answer).ReadInt32();
    }

    /// <inheritdoc/>
    public abstract ValueTask DisposeAsync();

    /// <summary>Records requests, and returns whether any is new.</summary>
    private protected bool TryAddRequests(ControlRequests newRequests)
    {
        var known = (ControlRequests)Interlocked.Or(ref requests, (int)newRequests);
        return !known.HasFlag(newRequests);
    }

    /// <summary>Sends a frame from rank 0 to all members, or from a peer to rank 0. Completes when it is sent or they are gone.</summary>
    private protected abstract Task Send(byte[] frame);

    /// <param name="kind">The kind of frame.</param>
    /// <param name="number">
    /// Depending on the kind: the round, the rank that is lost or alive, the requests, or 1 if the leaving peer has diverged.
    /// </param>
    /// <param name="incarnation">The process of that rank. A restarted rank has a higher incarnation.</param>
    /// <param name="content">The payload, such as a contribution or an answer.</param>
    internal static byte[] EncodeFrame(byte kind, long number, long incarnation = 0, ReadOnlySpan<byte> content = default)
    {
        var frame = new FrameWriter();
        frame.WriteByte(kind);
        frame.WriteInt64(number);
        frame.WriteInt64(incarnation);
        frame.WriteBytes(content);
        return frame.ToFrame();
    }

    /// <exception cref="InvalidDataException">The frame is malformed.</exception>
    internal static (byte Kind, long Number, long Incarnation, byte[] Content) DecodeFrame(byte[] frame)
    {
        var reader = new FrameReader(frame);
        var read = (reader.ReadByte(), reader.ReadInt64(), reader.ReadInt64(), reader.ReadBytes(frame.Length).ToArray());
        reader.End();
        return read;
    }
}
