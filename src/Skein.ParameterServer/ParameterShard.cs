using System.Collections.Concurrent;
using System.Net;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives;
using Skein.Collectives.Connections;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Shards;

namespace Skein.ParameterServer;

/// <summary>The settings of one parameter server, including its listening address and how to reach the coordinator. Immutable.</summary>
internal sealed record ParameterShardOptions
{
    /// <summary>The coordinator's host.</summary>
    public required string CoordinatorHost { get; init; }

    /// <summary>The coordinator's port.</summary>
    public required int CoordinatorPort { get; init; }

    /// <summary>The shared key that authenticates the job's connections.</summary>
    public required JobSecret Secret { get; init; }

    /// <summary>The address to listen on, which workers are given unless a host is advertised. Default: loopback.</summary>
    public IPAddress Address { get; init; } = IPAddress.Loopback;

    /// <summary>The ports to listen on, of which a server needs two. Default: <c>SKEIN_PORTS</c>, or else the system chooses.</summary>
    public PortRange? Ports { get; init; }

    /// <summary>The name or IP address that workers are given instead of <see cref="Address"/>. Default: <c>SKEIN_ADVERTISE</c>.</summary>
    public string? AdvertisedHost { get; init; }

    /// <summary>
    /// The server's zero-based number, or null for the next free number. The lowest numbers are the shards' primaries, and the rest are
    /// backups.
    /// </summary>
    public int? Number { get; init; }

    /// <summary>The longest wait for the coordinator and for the other servers.</summary>
    public TimeSpan Timeout { get; init; } = TimeSpan.FromSeconds(300);

    /// <summary>
    /// Creates the decoder for the compression named by <see cref="JobSettings.Compression"/>. If null, compressed gradients are not
    /// supported.
    /// </summary>
    public Func<string, GradientDecoder>? Decoder { get; init; }

    /// <summary>The logger, or null to disable logging.</summary>
    public ILogger? Logger { get; init; }
}

/// <summary>
/// A parameter server: the primary or backup of one shard, as assigned by the coordinator. A single thread owns all state and processes
/// messages in order; each connection has its own thread.
/// </summary>
internal sealed class ParameterShard : IAsyncDisposable
{
    private static readonly TimeSpan TickInterval = TimeSpan.FromMilliseconds(250);
    private static readonly TimeSpan ToStop = TimeSpan.FromSeconds(2);
    private static readonly TimeSpan Forever = TimeSpan.FromDays(40);

    private readonly ParameterShardOptions options;
    private readonly ILogger logger;
    private readonly BlockingCollection<Action> mailbox = [];
    private readonly List<ShardRequest> parked = [];
    private readonly List<ShardConnection> connections = [];
    private readonly HashSet<int> seenWorkers = [];
    private readonly TaskCompletionSource ended = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private readonly CancellationTokenSource stopping = new();
    private Thread? loop;
    private TaskCompletionSource? workersLeft;
    private AuthenticatedListener? listener;
    private CoordinatorClient? coordinator;
    private ShardProtocol? protocol;
    private JobView view = new();
    private ShardView? shard;
    private JobSettings? settings;
    private EmulatedLink? line;
    private string compression = "none";
    private int? replicaOf;
    private bool serving;
    private long closedReceived, closedSent;

    /// <summary>Creates a server. Call <see cref="JoinAsync"/> to join the job.</summary>
    public ParameterShard(ParameterShardOptions options)
    {
        this.options = options;
        logger = options.Logger ?? NullLogger.Instance;
        Node = NodeAddress.Read(options.AdvertisedHost, options.Ports);
    }

    /// <summary>A task that completes when the job finishes, or faults with the job's failure.</summary>
    public Task Completion => ended.Task;

    /// <summary>The gRPC service that other processes call through <see cref="ShardControlClient"/>.</summary>
    public ControlService Service => new ShardControl(Statistics).Service;

    /// <summary>How the other nodes reach this one.</summary>
    internal NodeAddress Node { get; }

    /// <summary>Starts to listen for workers, and registers with the coordinator; to be called once.</summary>
    /// <param name="controlPort">Where, at <see cref="ParameterShardOptions.Address"/>, <see cref="Service"/> is served.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <exception cref="RendezvousException">The coordinator was not reached, or the address cannot be listened at.</exception>
    /// <exception cref="ParameterServerException">The coordinator refused, or the job has failed.</exception>
    public async Task JoinAsync(int controlPort, CancellationToken cancellationToken = default)
    {
        listener = AuthenticatedListener.StartWithin(Node.Ports, new IPEndPoint(options.Address, 0), options.Secret, logger);
        var registration = new ServerRegistration(Node.Advertise(options.Address), listener.Endpoint.Port, controlPort)
        {
            Number = options.Number,
        };
        coordinator = await CoordinatorClient.JoinAsync(
            options.CoordinatorHost, options.CoordinatorPort, options.Secret, registration, options.Timeout, cancellationToken)
            .ConfigureAwait(false);
        var agreed = JobSettings.Parse(coordinator.View.Settings);
        (line, compression) = (agreed.EmulateLink(), agreed.Compression);
        if (compression != "none" && options.Decoder is null)
        {
            throw new ParameterServerException(
                $"the job uses {compression} gradient compression, which this server cannot decode: start it with skein parameter-server "
                + "serve");
        }

        loop = new Thread(Run) { IsBackground = true, Name = "shard" };
        loop.Start();
        listener.Serve(ConnectionPurpose.Data, AcceptAsync);
        _ = FollowAsync(coordinator);
    }

    /// <summary>Stops serving and frees the shard's memory.</summary>
    public async ValueTask DisposeAsync()
    {
        await stopping.CancelAsync().ConfigureAwait(false);
        mailbox.CompleteAdding();
        if (loop is not null) await Task.Run(() => loop.Join(ToStop)).ConfigureAwait(false);
        if (listener is not null) await listener.DisposeAsync().ConfigureAwait(false);
        if (coordinator is not null) await coordinator.DisposeAsync().ConfigureAwait(false);
    }

    private async Task FollowAsync(CoordinatorClient from)
    {
        JobView? last = null;
        try
        {
            do
            {
                JobView? before = last;
                last = await from.WaitForAsync(next => next != before, "a change", Forever, stopping.Token).ConfigureAwait(false);
                JobView now = last;
                Post(() => Follow(now));
            }
            while (!last.HasEnded);
        }
        catch (ParameterServerException error)
        {
            await WaitForWorkersToLeaveAsync().ConfigureAwait(false);
            ended.TrySetException(error);
        }
        catch (OperationCanceledException)
        {
            ended.TrySetResult();
        }
    }

    /// <summary>Keeps a failed job's state readable while workers are connected, because they save it.</summary>
    private async Task WaitForWorkersToLeaveAsync()
    {
        var left = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        Post(() => workersLeft = left);
        await left.Task.WaitAsync(options.Timeout, stopping.Token).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
    }

    private Task AcceptAsync(PeerStream stream, ReadOnlyMemory<byte> hello)
    {
        PeerHello peer = PeerHello.Parse(hello.Span);

        // A primary forwards for all workers at once, and one worker's gradients may wait for another's.
        int pushes = peer.Worker == PeerHello.Primary ? int.MaxValue : 2;
        Post(() => connections.Add(new ShardConnection(
            new DataConnection(stream, line), peer, pushes, request => Post(() => Handle(request)),
            connection => Post(() => Closed(connection)), compression == "none" ? null : options.Decoder!(compression))));
        return Task.CompletedTask;
    }

    /// <returns>False when the shard has stopped.</returns>
    private bool Post(Action action)
    {
        try
        {
            mailbox.Add(action);
            return true;
        }
        catch (InvalidOperationException)
        {
            return false;
        }
    }

    private void Run()
    {
        try
        {
            while (!mailbox.IsCompleted)
            {
                ServerInstruments.Queue.Record(mailbox.Count);
                if (mailbox.TryTake(out Action? action, TickInterval)) action();
                protocol?.ExpirePulls();
                if (workersLeft is not null && !connections.Exists(IsOfSurvivor)) workersLeft.TrySetResult();
            }
        }
        catch (Exception error)
        {
            logger.LogError(error, "The shard failed");
            _ = coordinator!.FailAsync(error.Message);
            ended.TrySetException(error is ParameterServerException ? error : new ParameterServerException(error.Message, error));
        }
        finally
        {
            mailbox.CompleteAdding();
            protocol?.Replica?.Dispose();
            foreach (ShardConnection connection in connections) connection.Dispose();

            // Memory that a stream's thread may still read stays until the process ends.
            if (connections.TrueForAll(static connection => connection.Join(ToStop))) protocol?.Dispose();
        }
    }

    private void Follow(JobView next)
    {
        view = next;
        if (next.Finished)
        {
            ended.TrySetResult();
            return;
        }

        if (next.Shards.FirstOrDefault(IsMine) is not { } mine)
        {
            // Superseded: another server holds this shard now.
            if (shard is not null)
            {
                ended.TrySetException(
                    new ParameterServerException($"server {coordinator!.Id} no longer holds shard {shard.Index}; its backup took over"));
            }

            return;
        }

        shard = mine;
        settings ??= JobSettings.Parse(next.Settings);
        protocol ??= new ShardProtocol(settings, mine.Index);
        foreach (int gone in seenWorkers.Except(next.Workers).ToArray())
        {
            seenWorkers.Remove(gone);
            protocol.Remove(gone);
        }

        seenWorkers.UnionWith(next.Workers);
        FollowReplica(mine);
        Resume();
    }

    private void FollowReplica(ShardView mine)
    {
        if (mine.Primary.Id != coordinator!.Id)
        {
            serving = false;
            return;
        }

        if (mine.Backup is not { } backup)
        {
            protocol!.Replica?.Dispose();
            protocol.Replica = null;
            replicaOf = null;
            serving = view.Ready;
        }
        else if (replicaOf is null && view.Ready)
        {
            replicaOf = backup.Id;
            _ = ConnectReplicaAsync(backup, mine.Generation);
        }
    }

    private async Task ConnectReplicaAsync(ServerView backup, long generation)
    {
        try
        {
            PeerStream stream = await AuthenticatedConnection.ConnectStreamAsync(
                Node.Route(backup.Host), backup.DataPort, options.Secret, ConnectionPurpose.Data,
                new PeerHello(PeerHello.Primary, generation, coordinator!.Token).ToBytes(),
                options.Timeout, stopping.Token).ConfigureAwait(false);
            Post(() =>
            {
                ReplicaLink? link = null;
                link = new ReplicaLink(
                    new DataConnection(stream, line), () => protocol!.Layout, sequence => Post(() => Replicated(link!, sequence)),
                    LostReplica);
                protocol!.Replica = link;
                serving = true;
                Resume();
            });
        }
        catch (Exception error) when (error is RendezvousException or OperationCanceledException)
        {
            // The coordinator notices the loss too, and says which server goes on.
            LostReplica(error.Message);
        }

        void LostReplica(string reason)
        {
            // At the end of a job whichever server is quicker leaves first.
            if (coordinator!.View.HasEnded) return;
            logger.LogWarning("Shard {Shard}: the backup is unreachable: {Reason}", shard?.Index, reason);
        }
    }

    private void Replicated(ReplicaLink link, long sequence)
    {
        if (protocol!.Replica == link) protocol.Replicated(sequence);
    }

    private void Resume()
    {
        ShardRequest[] waiting = [.. parked];
        parked.Clear();
        foreach (ShardRequest request in waiting) Handle(request);
    }

    private void Handle(ShardRequest request)
    {
        long asked = request.Peer.Hello.Generation;
        if (shard is not null && asked < shard.Generation)
        {
            request.Push?.Release();
            request.Peer.Refuse(
                request.Header,
                $"server shard {shard.Index} is at generation {shard.Generation}, but the request was for generation {asked}: the server "
                + "has been replaced or restarted",
                MessageKind.Superseded);
            return;
        }

        Guid? expected = request.Peer.FromPrimary
            ? shard is null ? null : Known(view.ServerTokens, shard.Primary.Id)
            : Known(view.WorkerTokens, request.Worker);
        if (expected is not null && expected != request.Peer.Hello.Token)
        {
            request.Push?.Release();
            string who = request.Peer.FromPrimary ? "the primary" : $"worker {request.Worker}";
            request.Peer.Refuse(request.Header, $"rejected a message that claims to be from {who} but came from another process");
            return;
        }

        bool ready = expected is not null && (request.Peer.FromPrimary ? protocol is not null : serving && asked == shard!.Generation);
        if (ready) protocol!.Process(request);
        else parked.Add(request);
    }

    // A member is unknown as long as this server's view of the job is older than it.
    private static Guid? Known(IReadOnlyDictionary<int, Guid> tokens, int id) => tokens.TryGetValue(id, out Guid token) ? token : null;

    private void Closed(ShardConnection connection)
    {
        connections.Remove(connection);
        closedReceived += connection.BytesReceived;
        closedSent += connection.BytesSent;
        foreach (ShardRequest request in parked.Where(request => request.Peer == connection)) request.Push?.Release();
        parked.RemoveAll(request => request.Peer == connection);
        protocol?.Forget(connection);
        connection.Dispose();
    }

    private bool IsOfSurvivor(ShardConnection connection) => coordinator!.View.Workers.Contains(connection.Hello.Worker);

    private bool IsMine(ShardView candidate) => candidate.Primary.Id == coordinator!.Id || candidate.Backup?.Id == coordinator.Id;

    private ShardStatistics Statistics()
    {
        // Only the shard's thread may read its state.
        var answer = new Task<ShardStatistics>(() => protocol!.Statistics(
            shard!.Generation,
            closedReceived + connections.Sum(static connection => connection.BytesReceived),
            closedSent + connections.Sum(static connection => connection.BytesSent)));
        return Post(answer.RunSynchronously) ? answer.Block() : throw new InvalidOperationException("the shard has stopped");
    }
}
