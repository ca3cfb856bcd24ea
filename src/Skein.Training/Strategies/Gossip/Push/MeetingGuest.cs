using System.Text;
using System.Threading.Channels;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;

namespace Skein.Training;

/// <summary>The side of a meeting of all ranks but 0.</summary>
internal sealed class MeetingGuest : Meeting
{
    private const string ConnectionEnded = "its connection ended";

    private readonly FrameConnection host;
    private readonly Channel<(long Round, byte[] Content)> answers = Channel.CreateUnbounded<(long, byte[])>();
    private readonly Task receiving;

    private MeetingGuest(PushNetwork network, int maximumLength, PeerStream stream)
        : base(network, maximumLength)
    {
        host = new FrameConnection(stream, MaximumLength);
        receiving = Task.Run(ReceiveAsync);
    }

    /// <summary>Waits until rank 0 is there.</summary>
    public static async Task<MeetingGuest> JoinAsync(PushNetwork network, int maximumLength, CancellationToken cancellationToken)
    {
        (PeerStream stream, _) = await network.ConnectAsync(0, ConnectionPurpose.Lifeline, cancellationToken).ConfigureAwait(false);
        return new MeetingGuest(network, maximumLength, stream);
    }

    /// <inheritdoc/>
    public override void ThrowIfLost()
    {
        if (receiving.IsCompleted) throw Gone("training", ConnectionEnded);
    }

    /// <inheritdoc/>
    public override byte[] Round(string what, byte[] mine, Func<byte[]?[], byte[]> answer)
    {
        long round = Rounds++;
        _ = host.SendAsync(Frame(Bring, round, content: mine));
        TimeSpan limit = Network.Options.Timeout;
        try
        {
            (long Round, byte[] Content) got = answers.Reader.ReadAsync().AsTask().WaitAsync(limit).Block();
            // Who comes later is told in its first round at which one the others are.
            if (round == 0) Rounds = got.Round + 1;
            return got.Round == Rounds - 1 ? got.Content : throw Gone(what, $"it answered round {got.Round} instead of {round}");
        }
        catch (TimeoutException error)
        {
            throw new CollectiveTimeoutException(
                $"rank {Network.Rank} waited {limit.TotalSeconds:0.###} s for rank 0 in {what}; rank 0 may itself be waiting for another "
                + "rank",
                error);
        }
        catch (ChannelClosedException error)
        {
            throw Gone(what, error.InnerException?.Message ?? ConnectionEnded);
        }
    }

    /// <inheritdoc/>
    public override async ValueTask DisposeAsync()
    {
        await host.DisposeAsync().ConfigureAwait(false);
        await receiving.ConfigureAwait(false);
    }

    private protected override async Task Send(byte[] frame)
    {
        try
        {
            await host.SendAsync(frame).ConfigureAwait(false);
        }
        catch (IOException)
        {
            // Rank 0 is gone, and nobody else would hear it.
        }
    }

    private PeerLostException Gone(string what, string reason) => new(
        $"rank 0 was lost ({reason}{Network.ReasonOf(0)}) while rank {Network.Rank} needed it in {what}; stochastic gradient push survives "
        + "the failure of any rank except 0");

    private async Task ReceiveAsync()
    {
        Exception? reason = null;
        try
        {
            while (await host.ReceiveAsync().ConfigureAwait(false) is { } frame)
            {
                (byte kind, long number, long incarnation, byte[] content) = Read(frame);
                if (kind == RequestFrame) Hear((ControlRequests)number);
                else if (kind == Leaving) Network.Explain(0, Encoding.UTF8.GetString(content));
                else if (kind == Bring) answers.Writer.TryWrite((number, content));
                else if (number <= 0 || number >= Network.WorldSize)
                {
                    throw new InvalidDataException($"received a message about the invalid rank {number}");
                }
                else if (kind == Lost) Network.MarkLost((int)number, incarnation);
                else if (kind == Alive) Network.MarkAlive((int)number, incarnation);
            }
        }
        catch (InvalidDataException error)
        {
            reason = error;
        }

        answers.Writer.TryComplete(reason);
    }
}
