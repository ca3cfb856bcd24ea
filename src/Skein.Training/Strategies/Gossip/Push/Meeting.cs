using System.Text;
using Skein.Collectives.Rendezvous;

namespace Skein.Training;

/// <summary>
/// The meeting of peers that push, before and after training: all come to rank 0, which answers everyone alike. Peers that are lost are not
/// waited for; rank 0 has to stay. Called by one thread.
/// </summary>
internal abstract class Meeting : IAsyncDisposable
{
    private protected const byte Bring = 1;
    private protected const byte RequestFrame = 2;
    private protected const byte Lost = 3;
    private protected const byte Alive = 4;
    private protected const byte Leaving = 5;

    // A process that ends of its error may do so at once.
    private static readonly TimeSpan ToSayWhy = TimeSpan.FromSeconds(1);

    private int requests;

    private protected Meeting(PushNetwork network, int maximumLength)
    {
        Network = network;
        MaximumLength = checked(maximumLength + 64);
    }

    /// <summary>The requests of all peers that have been received.</summary>
    public ControlRequests Requests => (ControlRequests)Volatile.Read(ref requests);

    private protected PushNetwork Network { get; }

    /// <summary>The most bytes of a frame's content.</summary>
    private protected int MaximumLength { get; }

    /// <summary>The rounds so far: all peers have the same ones in the same order, but for those before they came.</summary>
    private protected long Rounds { get; set; }

    /// <summary>Tells all peers what one wants, unless that is known. From any thread.</summary>
    public void Request(ControlRequests wanted)
    {
        if (Hear(wanted)) _ = Send(Frame(RequestFrame, (long)Requests));
    }

    /// <summary>Returns and clears the requests; a cancellation stays.</summary>
    public ControlRequests TakeRequests() => (ControlRequests)Interlocked.And(ref requests, (int)ControlRequests.Cancel);

    /// <summary>Forgets an earlier fit's request to finish, which a peer may have echoed after it was taken.</summary>
    public void ForgetFinish() => Interlocked.And(ref requests, ~(int)ControlRequests.Finish);

    /// <summary>
    /// Tells why this peer may be lost soon; an empty reason takes it back. Returns when it is on its way, or after a second.
    /// </summary>
    public void ExplainLeaving(string reason) => Send(Frame(Leaving, 0, content: Encoding.UTF8.GetBytes(reason))).Wait(ToSayWhy);

    /// <summary>
    /// A wish to stop is not for the next fit. Called between the two rounds at a fit's end: all requests have come before the
    /// first one's answer, and nobody is in the next fit before the second one's.
    /// </summary>
    public void ForgetStop() => Volatile.Write(ref requests, 0);

    /// <summary>Ends training without rank 0, which would otherwise go on to the end in vain.</summary>
    /// <exception cref="Skein.Collectives.PeerLostException">Rank 0 is lost.</exception>
    public virtual void ThrowIfLost() { }

    /// <summary>Brings something to a round, and gives rank 0's answer.</summary>
    /// <param name="what">What the round is for, in errors.</param>
    /// <param name="mine">What this peer brings.</param>
    /// <param name="answer">Run on rank 0: makes the answer from what each peer has brought; null for those that are lost.</param>
    /// <exception cref="Skein.Collectives.SkeinException">Somebody did not come in time, or rank 0 is lost.</exception>
    public abstract byte[] Round(string what, byte[] mine, Func<byte[]?[], byte[]> answer);

    /// <inheritdoc/>
    public abstract ValueTask DisposeAsync();

    /// <returns>True if it is news.</returns>
    private protected bool Hear(ControlRequests wanted) => !((ControlRequests)Interlocked.Or(ref requests, (int)wanted)).HasFlag(wanted);

    /// <summary>Sends a frame to those whom this peer is connected with; ends when it is out, or they are gone.</summary>
    private protected abstract Task Send(byte[] frame);

    /// <param name="kind">What is said.</param>
    /// <param name="number">Of the round, or of the rank that is lost or alive; or the requests.</param>
    /// <param name="incarnation">Which process of that rank.</param>
    /// <param name="content">What is brought, or answered.</param>
    internal static byte[] Frame(byte kind, long number, long incarnation = 0, ReadOnlySpan<byte> content = default)
    {
        var frame = new FrameWriter();
        frame.WriteByte(kind);
        frame.WriteInt64(number);
        frame.WriteInt64(incarnation);
        frame.WriteBytes(content);
        return frame.ToFrame();
    }

    /// <exception cref="InvalidDataException">It is no such frame.</exception>
    internal static (byte Kind, long Number, long Incarnation, byte[] Content) Read(byte[] frame)
    {
        var reader = new FrameReader(frame);
        var read = (reader.ReadByte(), reader.ReadInt64(), reader.ReadInt64(), reader.ReadBytes(frame.Length).ToArray());
        reader.End();
        return read;
    }
}
