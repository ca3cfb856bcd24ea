using System.Diagnostics;
using System.Text;
using Skein.Collectives;
using Skein.Collectives.Connections;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Shards;

namespace Skein.ParameterServer.Client;

/// <summary>A worker's stream to whoever is the primary of one shard. One thread uses it.</summary>
internal sealed class ShardChannel(
    CoordinatorClient coordinator, int index, ShardLayout layout, JobSecret secret, TimeSpan timeout, EmulatedLink? line) : IDisposable
{
    // A shard that gives up says whom it waited for; so its own limit ends first, by this much.
    private static readonly TimeSpan Grace = TimeSpan.FromSeconds(10);
    private static readonly TimeSpan Attempt = TimeSpan.FromSeconds(2);
    private static readonly TimeSpan Pause = TimeSpan.FromMilliseconds(20);

    private DataConnection? stream;
    private long generation = -1;
    private long sequence;
    private long earlierBytes;

    public int Index => index;

    public ShardLayout Layout => layout;

    /// <summary>The shard's answer when it was opened.</summary>
    public MessageHeader Opened { get; private set; }

    /// <summary>The version of the parameters that this worker has; -1 for none.</summary>
    public long Version { get; set; } = -1;

    /// <summary>The slices whose gradients the shard has ahead of the next push.</summary>
    public HashSet<int> SentAhead { get; } = [];

    /// <summary>
    /// The next push's gradients by slice, where the job compresses them, each with its length before it: the same bytes wherever they are
    /// sent again.
    /// </summary>
    public Dictionary<int, byte[]> Encoded { get; } = [];

    public long BytesSent => earlierBytes + (stream?.BytesSent ?? 0);

    private bool ReadsFailedJob { get; init; }

    private string Name => $"server shard {index}";

    /// <summary>Returns an unconnected channel that ignores the job's failure, and makes one attempt to reach the shard.</summary>
    public ShardChannel CopyAfterFailure() => new(coordinator, index, layout, secret, TimeSpan.Zero, line) { ReadsFailedJob = true };

    /// <summary>Connects where the coordinator says that the shard is, and opens the layout. Keeps trying until the timeout.</summary>
    public void Connect()
    {
        bool reconnects = sequence > 0;
        Disconnect();
        long start = Stopwatch.GetTimestamp();
        while (true)
        {
            ShardView shard = FindShard();
            try
            {
                var hello = new PeerHello(coordinator.Id, shard.Generation, coordinator.Token);
                string route = NodeAddress.Read().Route(shard.Primary.Host);
                PeerStream connection = AuthenticatedConnection.ConnectStreamAsync(
                    route, shard.Primary.DataPort, secret, ConnectionPurpose.Data, hello.ToBytes(), Attempt).Block();
                generation = shard.Generation;
                stream = new DataConnection(connection, line) { Waiting = CheckWait };
                byte[] bytes = layout.ToBytes();
                Request(new MessageHeader { Kind = MessageKind.Open, PayloadBytes = bytes.Length }, bytes);
                Opened = Receive(MessageKind.Opened);
                return;
            }
            // Another job may have taken the port of a lost server.
            catch (Exception error)
                when (error is IOException or RendezvousException || (reconnects && error is JobAuthenticationException))
            {
                Disconnect();
                ThrowIfFailed();
                if (Stopwatch.GetElapsedTime(start) > timeout)
                {
                    throw new ParameterServerException(
                        $"worker {coordinator.Id} could not reach {Name} at {shard.Primary.Host}:{shard.Primary.DataPort} "
                        + $"for {timeout.TotalSeconds:0} s: {error.Message}",
                        error);
                }

                // The coordinator may not know yet that this server is lost; or the job ends.
                coordinator.JobEnded.WaitHandle.WaitOne(Pause);
            }
        }
    }

    /// <summary>The stream, to write a request's payload to.</summary>
    /// <exception cref="IOException">There is none: <see cref="Connect"/> first.</exception>
    public DataConnection Stream => stream ?? throw new IOException($"{Name} is not connected");

    /// <summary>Writes a request's header and the whole or the beginning of its payload.</summary>
    public void Request(MessageHeader header, ReadOnlySpan<byte> payload = default)
    {
        header.Worker = coordinator.Id;
        header.Sequence = ++sequence;
        Stream.Write(header);
        Stream.Write(payload);
    }

    /// <summary>Waits for the next answer, which has to be one of <paramref name="kinds"/>, and reads its header.</summary>
    /// <exception cref="ParameterServerException">The shard refused, or the job failed.</exception>
    /// <exception cref="IOException">The connection is lost: connect, and ask again.</exception>
    public MessageHeader Receive(params ReadOnlySpan<MessageKind> kinds)
    {
        Stream.Flush();
        MessageHeader header = Stream.ReadHeader();
        if (kinds.Contains(header.Kind)) return header;
        if (header.Kind is not (MessageKind.Refused or MessageKind.Superseded))
        {
            throw new InvalidDataException($"{Name} answered a {kinds[0]} request with an unexpected {header.Kind} message");
        }

        var text = new byte[Math.Clamp(header.PayloadBytes, 0, 1 << 16)];
        Stream.Read(text);
        string reason = Encoding.UTF8.GetString(text);
        throw header.Kind == MessageKind.Superseded ? new IOException(reason) : new ParameterServerException(reason);
    }

    public void ThrowIfFailed()
    {
        if (!ReadsFailedJob && coordinator.View.Failure is { } failure) throw new ParameterServerException(failure);
    }

    public void Dispose() => Disconnect();

    /// <summary>Closes the stream, with what the shard has read of a push.</summary>
    public void Disconnect()
    {
        earlierBytes = BytesSent;
        stream?.Dispose();
        stream = null;
        SentAhead.Clear();
        // A new primary may lack updates of which this worker has seen the result.
        Version = -1;
    }

    private void CheckWait(TimeSpan stalled)
    {
        ThrowIfFailed();
        if (coordinator.View.Shards is { } shards && shards.Count > index && shards[index].Generation != generation)
        {
            throw new IOException($"{Name} was replaced by its backup");
        }

        if (stalled > timeout + Grace)
        {
            throw new ParameterServerException(
                $"worker {coordinator.Id} waited {timeout.TotalSeconds:0} s for {Name} to answer or accept data; see its log, or raise "
                + "SKEIN_TIMEOUT_SECONDS");
        }
    }

    private ShardView FindShard()
    {
        JobView job = ReadsFailedJob
            ? coordinator.View
            : coordinator.WaitForAsync(view => view.Ready && view.Shards.Count > index, $"{Name} to register", timeout).Block();
        return job.Shards.FirstOrDefault(shard => shard.Index == index) ?? throw new ParameterServerException($"{Name} was lost");
    }
}
