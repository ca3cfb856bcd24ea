using Skein.Collectives.Connections;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Placement;
using Skein.ParameterServer.Shards;
using Skein.ParameterServer.Staleness;
using Skein.ParameterServer.Tables;

namespace Skein.ParameterServer.Client;

/// <summary>
/// A worker's client for all server shards: it pulls parameters and pushes gradients using raw memory. If a shard's primary fails, calls
/// fail over to its backup automatically. Not thread-safe.
/// </summary>
internal sealed partial class ParameterServerClient : IDisposable
{
    private readonly CoordinatorClient coordinator;
    private readonly ShardChannel[] channels;
    private readonly IReadOnlyList<ParameterSpec> parameters;
    private readonly Dictionary<string, int> parameterIndex;
    private readonly IReadOnlyList<TableSpec> tables;
    private readonly GradientEncoder? encode;
    private readonly bool isSynchronous;

    private ParameterServerClient(
        CoordinatorClient coordinator, IReadOnlyList<ParameterSpec> parameters, IReadOnlyList<TableSpec> tables, ShardChannel[] channels,
        ServerPlacement placement, GradientEncoder? encode)
    {
        this.encode = encode;
        this.coordinator = coordinator;
        this.parameters = parameters;
        this.tables = tables;
        this.channels = channels;
        isSynchronous = Consistency.Parse(JobSettings.Parse(coordinator.View.Settings).Consistency).Synchronous;
        Placement = placement;
        parameterIndex = parameters.Index().ToDictionary(static parameter => parameter.Item.Name, static parameter => parameter.Index);
    }

    /// <summary>The assignment of parameters to servers.</summary>
    public ServerPlacement Placement { get; }

    /// <summary>The tables whose rows live on the servers.</summary>
    public IReadOnlyList<TableSpec> Tables => tables;

    /// <summary>The clock (step count) that this worker starts at: 0, or the other workers' clock if it joined late.</summary>
    public long StartClock => channels.Max(static channel => channel.Opened.Clock);

    /// <summary>The version (update count) of the parameters last pulled from the first server; -1 before the first pull.</summary>
    public long Updates => channels[0].Version;

    /// <summary>True if all servers are on this host.</summary>
    public bool IsLocal => channels.All(static channel => channel.Stream.IsLocal);

    /// <summary>Bytes sent to the servers so far.</summary>
    public long BytesSent => channels.Sum(static channel => channel.BytesSent);

    /// <summary>
    /// Waits for all servers and registers a model with them. The first worker defines the model; all others must match it.
    /// </summary>
    /// <param name="coordinator">This worker's connection to the coordinator; the caller keeps ownership.</param>
    /// <param name="secret">The job's secret.</param>
    /// <param name="parameters">The dense parameters.</param>
    /// <param name="tables">The tables whose rows live on the servers only.</param>
    /// <param name="servers">The number of shards.</param>
    /// <param name="timeout">The longest wait of each call.</param>
    /// <param name="encode">Compresses gradients, as the job's servers read them; null: they are sent as they are.</param>
    /// <exception cref="ArgumentException">The parameters cannot be placed on so many servers.</exception>
    /// <exception cref="ParameterServerException">
    /// Another worker's model differs, or the job failed.
    /// </exception>
    public static ParameterServerClient Open(
        CoordinatorClient coordinator, JobSecret secret, IReadOnlyList<ParameterSpec> parameters, IReadOnlyList<TableSpec> tables,
        int servers, TimeSpan timeout, GradientEncoder? encode = null)
    {
        var placement = ServerPlacement.Create(parameters, servers, allowIdle: tables.Count > 0);
        EmulatedLink? line = JobSettings.Parse(coordinator.View.Settings).EmulateLink();
        ShardChannel[] channels =
        [
            .. Enumerable.Range(0, servers).Select(server => new ShardChannel(
                coordinator, server, new ShardLayout(placement.On(server), tables), secret, timeout, line)),
        ];
        try
        {
            foreach (ShardChannel channel in channels) channel.Connect();
            return new ParameterServerClient(coordinator, parameters, tables, channels, placement, encode);
        }
        catch
        {
            foreach (ShardChannel channel in channels) channel.Dispose();
            throw;
        }
    }

    /// <summary>Sets the initial values of the dense parameters, unless another worker already has.</summary>
    public void Initialize(IReadOnlyList<ParameterMemory> values) => Set(
        values, MessageFlags.None, static channel => channel.Opened.Flags.HasFlag(MessageFlags.Initialized));

    /// <summary>
    /// Overwrites the dense parameters, keeping the optimizer state. Call it only while no worker is pushing, and then call
    /// <see cref="PullAll"/> on every worker.
    /// </summary>
    public void Replace(IReadOnlyList<ParameterMemory> values) => Set(values, MessageFlags.Replacing, static _ => false);

    /// <summary>Pulls all current parameters, even if this worker already has the latest version.</summary>
    public void PullAll(IReadOnlyList<ParameterMemory> destination)
    {
        foreach (ShardChannel channel in channels) channel.Version = -1;
        Pull(-1, destination);
    }

    /// <summary>
    /// Pulls the parameters into <paramref name="destination"/>, waiting until the consistency model allows a worker at this clock (step
    /// count) to proceed.
    /// </summary>
    /// <param name="clock">The number of steps this worker has pushed; -1 to pull without waiting.</param>
    /// <param name="destination">One memory per parameter.</param>
    public PullAnswer Pull(long clock, IReadOnlyList<ParameterMemory> destination)
    {
        RowReads none = Reads([]);
        var answer = default(PullAnswer);
        ForAll(
            channel => RequestPull(channel, clock, none),
            channel => answer = ReceivePull(channel, destination, none, channel.Receive(MessageKind.Parameters), answer));
        return answer;
    }

    /// <summary>Pushes one step's gradients, and returns once the servers have applied or stored them.</summary>
    public void Push(StepPush push)
    {
        Action<ShardChannel> requestUpdate = BeginPush(push);
        ForAll(requestUpdate, static channel => channel.Receive(MessageKind.Acknowledged));
        foreach (ShardChannel channel in channels) channel.Encoded.Clear();
    }

    /// <summary>
    /// Pushes this step's gradients and pulls the next step's parameters in one round trip, like <see cref="Push"/> followed by
    /// <see cref="Pull"/>.
    /// </summary>
    /// <param name="push">The step.</param>
    /// <param name="destination">One memory per parameter.</param>
    /// <param name="ahead">Table rows to prefetch for the next step; they are as fresh as the parameters.</param>
    public PullAnswer PushPull(StepPush push, IReadOnlyList<ParameterMemory> destination, params IReadOnlyList<RowPull> ahead)
    {
        var reads = Reads(ahead);
        Action<ShardChannel> requestUpdate = BeginPush(push);
        var answer = default(PullAnswer);
        ForAll(
            channel =>
            {
                requestUpdate(channel);
                RequestPull(channel, push.Clock + 1, reads);
            },
            channel =>
            {
                // A backup that is slower than the other workers makes the acknowledgement come last.
                for (int answers = 0; answers < 2; answers++)
                {
                    MessageHeader header = channel.Receive(MessageKind.Acknowledged, MessageKind.Parameters);
                    if (header.Kind == MessageKind.Parameters) answer = ReceivePull(channel, destination, reads, header, answer);
                }
            });
        foreach (ShardChannel channel in channels) channel.Encoded.Clear();
        return answer;
    }

    /// <summary>Reads rows of a table; an id may occur several times.</summary>
    /// <param name="table">The table's index in the list passed to Open.</param>
    /// <param name="ids">The row indices; duplicates are allowed.</param>
    /// <param name="rows">Receives the rows, concatenated in the order of <paramref name="ids"/>.</param>
    public void PullRows(int table, ReadOnlySpan<long> ids, Span<float> rows)
    {
        var pull = new RowPull(table, ids.ToArray(), new float[rows.Length]);
        var reads = Reads([pull]);
        ForAll(
            channel => reads.Request(channel, new MessageHeader { Kind = MessageKind.PullRows }),
            channel =>
            {
                channel.Receive(MessageKind.Rows);
                reads.Receive(channel);
            },
            skip: channel => !reads.HasAny(channel.Index));
        pull.Rows.CopyTo(rows);
    }

    /// <summary>
    /// Tells the servers that this worker has stopped pushing gradients, so that other workers do not wait for it. It can still pull
    /// parameters by passing -1 as the clock (step count).
    /// </summary>
    public void Leave() =>
        ForAll(
            static channel => channel.Request(new MessageHeader { Kind = MessageKind.Leave }),
            static channel => channel.Receive(MessageKind.Acknowledged));

    /// <summary>
    /// Rejoins training after <see cref="Leave"/>, at the given clock (step count). It must complete before any worker's next push.
    /// </summary>
    public void Return(long clock) => ForAll(
        channel => channel.Request(new MessageHeader { Kind = MessageKind.Return, Clock = clock }),
        static channel => channel.Receive(MessageKind.Acknowledged));

    /// <summary>Closes the connections to the servers.</summary>
    public void Dispose()
    {
        foreach (ShardChannel channel in channels) channel.Dispose();
    }

    /// <summary>
    /// Sends a request to every shard, and then receives every reply. If a shard's server is lost in between, the whole request is sent
    /// again to its new primary. That is safe, because a shard recognizes a request that it has already applied.
    /// </summary>
    private void ForAll(Action<ShardChannel> send, Action<ShardChannel> receive, Func<ShardChannel, bool>? skip = null)
    {
        try
        {
            // The servers of a failed job still answer, for its last checkpoint.
            channels[0].ThrowIfFailed();
            ShardChannel[] asked = [.. channels.Where(channel => skip?.Invoke(channel) != true)];
            var broken = new HashSet<ShardChannel>();
            foreach (ShardChannel channel in asked)
            {
                try
                {
                    send(channel);
                    channel.Stream.Flush();
                }
                catch (IOException)
                {
                    broken.Add(channel);
                }
            }

            foreach (ShardChannel channel in asked) Finish(channel, broken.Contains(channel), send, receive);
        }
        catch (ParameterServerException error) when (coordinator.View.Failure is null)
        {
            coordinator.FailAsync(error.Message).Block();

            // Another member may have failed first. All members report the job's first failure, so that their errors agree.
            throw new ParameterServerException(coordinator.View.Failure ?? error.Message, error);
        }
    }

    private static void Finish(ShardChannel channel, bool broken, Action<ShardChannel> send, Action<ShardChannel> receive)
    {
        while (true)
        {
            try
            {
                if (broken)
                {
                    channel.Connect();
                    send(channel);
                }

                receive(channel);
                return;
            }
            catch (IOException)
            {
                broken = true;
            }
        }
    }

    private void Set(IReadOnlyList<ParameterMemory> values, MessageFlags flags, Func<ShardChannel, bool> skip) => ForAll(
        channel =>
        {
            channel.Request(new MessageHeader { Kind = MessageKind.Initialize, Flags = flags, PayloadBytes = channel.Layout.DenseBytes });
            WriteDense(channel, values, []);
        },
        static channel => channel.Receive(MessageKind.Acknowledged),
        skip);

    private RowReads Reads(IReadOnlyList<RowPull> pulls) => new(pulls, tables, channels.Length);

    private static void RequestPull(ShardChannel channel, long clock, RowReads reads) =>
        reads.Request(channel, new MessageHeader { Kind = MessageKind.Pull, Clock = clock, Version = channel.Version });

    private PullAnswer ReceivePull(
        ShardChannel channel, IReadOnlyList<ParameterMemory> destination, RowReads reads, MessageHeader header, PullAnswer before)
    {
        // The reply has all dense slices, some (Partial) or none (NotModified). "present" has a flag for each slice, and is read from a
        // partial reply. It stays all zeros for none, and an empty array stands for all.
        bool hasNone = header.Flags.HasFlag(MessageFlags.NotModified);
        byte[] present = hasNone || header.Flags.HasFlag(MessageFlags.Partial) ? new byte[channel.Layout.Slices.Count] : [];
        long expected = reads.Bytes(channel.Index);
        if (!hasNone)
        {
            channel.Stream.Read(present);
            expected += present.Length + channel.Layout.BytesOf(present);
        }

        if (header.PayloadBytes != expected)
        {
            throw new InvalidDataException(
                $"server shard {channel.Index} sent {header.PayloadBytes} bytes of parameters, not {expected}");
        }

        foreach ((int index, ParameterSlice slice) in channel.Layout.Slices.Index())
        {
            if (!ShardLayout.Has(present, index)) continue;
            channel.Stream.Read(MemoryMarshal.AsBytes(destination[parameterIndex[slice.Parameter]].Slice(slice.Start, slice.Length)));
        }

        reads.Receive(channel);
        channel.Version = header.Version;

        // Every shard adds up the same losses; the first one's is taken.
        (double loss, double weight) = channel.Index == 0 ? (header.Loss, header.Weight) : (before.Loss, before.Weight);
        bool stop = before.Stop || header.Flags.HasFlag(MessageFlags.Stop);
        return new PullAnswer(loss, weight, stop, before.BytesReceived + header.PayloadBytes);
    }
}
