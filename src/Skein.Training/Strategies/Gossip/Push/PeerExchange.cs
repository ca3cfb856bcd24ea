using System.Diagnostics;
using System.Text;
using Skein.Collectives.Rendezvous;
using Skein.Core;

namespace Skein.Training;

/// <summary>
/// The collectives of peers that push: all come to rank 0, which answers each of them. A peer is waited for as long as it reports
/// progress, and a lost one not at all; rank 0 has to stay. Called by one thread.
/// </summary>
internal abstract class PeerExchange : IAsyncDisposable
{
    private protected const byte Contribution = 1;
    private protected const byte ControlRequest = 2;
    private protected const byte Lost = 3;
    private protected const byte Alive = 4;
    private protected const byte Leaving = 5;
    private protected const byte Progress = 6;
    private protected const byte Chunk = 7;
    private protected const byte Dropped = 8;
    private protected const byte Ping = 9;
    private protected const byte NoQueue = 10;
    private protected const byte QueueState = 11;

    private const int ReportsPerTimeout = 20;

    // A process that ends of its error may do so at once.
    private static readonly TimeSpan LeavingMessageTimeout = TimeSpan.FromSeconds(1);

    private int requests;
    private long reportedAt = Stopwatch.GetTimestamp();

    private protected PeerExchange(PushNetwork network, int maximumLength)
    {
        Network = network;
        MaximumLength = checked(maximumLength + 64);
    }

    /// <summary>The requests that have arrived from peers that train without the queue.</summary>
    public ControlRequests Requests => (ControlRequests)Volatile.Read(ref requests);

    /// <summary>Whether the running fit has no queue, because the peers' data or settings differ.</summary>
    public bool SetupsDiffer { get; set; }

    private protected PushNetwork Network { get; }

    /// <summary>The most bytes of a frame's content.</summary>
    public int MaximumLength { get; }

    /// <summary>The rounds so far: all peers have the same ones in the same order, but for those before they came.</summary>
    public long Rounds { get; private protected set; }

    /// <summary>Sends requests to all peers, unless they are known. From any thread.</summary>
    public void Request(ControlRequests newRequests)
    {
        if (TryAddRequests(newRequests)) _ = Send(EncodeFrame(ControlRequest, (long)Requests));
    }

    /// <summary>Returns the requests, and clears all but those to stop.</summary>
    public ControlRequests ConsumeRequests() =>
        (ControlRequests)Interlocked.And(ref requests, (int)(ControlRequests.Cancel | ControlRequests.Finish));

    /// <summary>Restarts the timeout of the peers that wait for this one. Most calls send nothing.</summary>
    public void ReportProgress()
    {
        if (Stopwatch.GetElapsedTime(reportedAt) < Network.Options.Timeout / ReportsPerTimeout) return;
        reportedAt = Stopwatch.GetTimestamp();
        _ = Send(EncodeFrame(Progress, 0));
    }

    /// <summary>Tells why this peer may be lost soon; null takes it back. Returns when it is on its way, or after a second.</summary>
    public void ExplainLeaving(Exception? error)
    {
        string reason = error is null ? "" : LeavingReason.Of(error, Network.Options.Secret);
        Send(EncodeFrame(Leaving, error is DivergenceException ? 1 : 0, content: Encoding.UTF8.GetBytes(reason))).Wait(LeavingMessageTimeout);
    }

    /// <summary>
    /// A wish to stop is not for the next fit. Called between the two rounds at a fit's end: all requests have come before the
    /// first one's answer, and nobody is in the next fit before the second one's.
    /// </summary>
    public void ClearStopRequest() => Volatile.Write(ref requests, 0);

    /// <summary>Ends training without rank 0, which would otherwise go on to the end in vain.</summary>
    /// <exception cref="Skein.Collectives.PeerLostException">Rank 0 is lost.</exception>
    public virtual void ThrowIfLost() => Network.ThrowIfAbandoned();

    /// <summary>Brings something to a round, and gives rank 0's answer.</summary>
    /// <param name="purpose">What the round is for, in errors.</param>
    /// <param name="contribution">What this peer brings.</param>
    /// <param name="answer">Run on rank 0: makes the answer from what each peer has brought; null for those that are lost.</param>
    /// <exception cref="Skein.Collectives.SkeinException">Somebody did not come in time, or rank 0 is lost.</exception>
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

    /// <summary>Sends a frame to those whom this peer is connected with; ends when it is out, or they are gone.</summary>
    private protected abstract Task Send(byte[] frame);

    /// <param name="kind">What is said.</param>
    /// <param name="number">The round, the rank that is lost or alive, the requests, or 1 if the leaving peer has diverged.</param>
    /// <param name="incarnation">Which process of that rank.</param>
    /// <param name="content">What is brought, or answered.</param>
    internal static byte[] EncodeFrame(byte kind, long number, long incarnation = 0, ReadOnlySpan<byte> content = default)
    {
        var frame = new FrameWriter();
        frame.WriteByte(kind);
        frame.WriteInt64(number);
        frame.WriteInt64(incarnation);
        frame.WriteBytes(content);
        return frame.ToFrame();
    }

    /// <exception cref="InvalidDataException">It is no such frame.</exception>
    internal static (byte Kind, long Number, long Incarnation, byte[] Content) DecodeFrame(byte[] frame)
    {
        var reader = new FrameReader(frame);
        var read = (reader.ReadByte(), reader.ReadInt64(), reader.ReadInt64(), reader.ReadBytes(frame.Length).ToArray());
        reader.End();
        return read;
    }
}
