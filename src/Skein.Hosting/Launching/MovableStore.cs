using System.Text;
using Microsoft.Extensions.Logging;
using Skein.Collectives.Connections;
using Skein.Collectives.Stores;
using Skein.Core.Wire;

namespace Skein.Hosting.Launching;

/// <summary>
/// A node's part in a rendezvous store that outlives preempted nodes. Every launcher runs a store server, and one of them holds the values;
/// before that node leaves, it moves them to another. The store at <c>--rendezvous</c> is then only a lobby, which tells arriving nodes
/// where the values are. A replacement of node 0 opens a new lobby, and the store's host fills it in.
/// </summary>
/// <remarks>
/// A preemptible node 0 cannot know whether it replaces one of a running job. Unless all other nodes arrive, it waits for that job to
/// contact it, for a minute or half of <c>SKEIN_TIMEOUT_SECONDS</c>, whichever is shorter. It then starts a new job, unless its run
/// directory holds a finished run. A launcher that hangs during the three seconds of the store's move exits, and must be started again.
/// Until node 0 is back at the <c>--rendezvous</c> address, no replacement can join, and nothing locks the run directory. If the store's
/// host is killed, the job ends, and the survivors save a replicated model but not a sharded one. If a node is missing at the start, the
/// others wait for <c>SKEIN_TIMEOUT_SECONDS</c>, since it may have the checkpoint; a lower <c>--nodes</c> starts at once. Workers that a
/// partition cuts off from the store wait as long, and then rejoin.
/// The side of a partition that reaches the store keeps training if it has the minimum of workers, so only one side can train. A frozen
/// launcher on node 0 is noticed after 20 seconds, or after <c>SKEIN_TIMEOUT_SECONDS</c> if that is shorter, but after at least 5 seconds.
/// </remarks>
internal sealed class MovableStore : IAsyncDisposable
{
    // In the lobby: the store's address, which is empty if the lobby is the store.
    private const string LocationKey = "launcher/store";

    private static readonly TimeSpan Poll = TimeSpan.FromMilliseconds(100);
    private static readonly TimeSpan AnnouncementInterval = TimeSpan.FromSeconds(1);

    // Longer than a resolver remembers that a replaced node's name was unknown.
    private static readonly TimeSpan LongestSearch = TimeSpan.FromSeconds(60);

    private readonly LaunchOptions options;
    private readonly JobSecret secret;
    private readonly TcpStoreServer server;
    private readonly TcpStoreServer signpost;
    private readonly string advertised;
    private readonly CancellationTokenSource closing = new();
    private Task announcing = Task.CompletedTask;
    private volatile string location;

    private MovableStore(LaunchOptions options, JobSecret secret, IPAddress here)
    {
        this.options = options;
        this.secret = secret;
        server = TcpStoreServer.StartWithin(options.Ports, new IPEndPoint(options.Node.ChooseInterface(here), 0), secret, options.Logger);
        signpost = TcpStoreServer.StartWithin(options.Ports, new IPEndPoint(here, 0), secret, options.Logger);
        advertised = AuthenticatedConnection.Name(options.Node.Advertise(here), server.Endpoint.Port);
        location = advertised;
    }

    /// <summary>An address on this node that redirects to the store, wherever it is.</summary>
    public DnsEndPoint WorkerEndpoint => new(signpost.Endpoint.Address.ToString(), signpost.Endpoint.Port);

    /// <summary>Whether this node holds the values.</summary>
    public bool IsHere => location == advertised;

    /// <summary>
    /// Returns whether node 0 may leave its job. A scheduler that replaces nodes takes the end of node 0 for that of the job, so such a job
    /// waits for that node's replacement.
    /// </summary>
    public static bool MayMove(LaunchOptions options) => options is { Preemptible: true, WaitForNodes: null };

    /// <summary>Finds the store through the lobby. Returns null if the lobby is the store, which then stays on node 0.</summary>
    /// <exception cref="LaunchException">This node 0 seems to replace that of a job that has finished meanwhile.</exception>
    /// <exception cref="SkeinException">The lobby was lost, or did not answer in time.</exception>
    public static async Task<MovableStore?> FindAsync(
        Store lobby, LaunchOptions options, JobSecret secret, CancellationToken cancellationToken)
    {
        if (options.NodeRank == 0 && !MayMove(options))
        {
            await lobby.SetAsync(LocationKey, Array.Empty<byte>(), cancellationToken).ConfigureAwait(false);
            return null;
        }

        await lobby.SetAsync(ArrivalKey(options.NodeRank), Array.Empty<byte>(), cancellationToken).ConfigureAwait(false);
        string? address = options.NodeRank == 0
            ? await FindRunningJobAsync(lobby, options, cancellationToken).ConfigureAwait(false)
            : Encoding.UTF8.GetString(await lobby.GetAsync(LocationKey, options.Timeout, cancellationToken).ConfigureAwait(false));
        if (address == "") return null;

        ListenAddress here = await ListenAddress.FindAsync(options.RendezvousHost!, withinHost: false, "--rendezvous", cancellationToken)
            .ConfigureAwait(false);
        var store = new MovableStore(options, secret, here.Address);
        store.Follow(address ?? store.advertised);
        if (store.IsHere) await lobby.SetAsync(LocationKey, store.EncodeAddress(), CancellationToken.None).ConfigureAwait(false);
        store.announcing = store.AnnounceAsync();
        return store;
    }

    /// <summary>Connects this launcher to the store.</summary>
    public Task<TcpStore> ConnectAsync(TimeSpan timeout, CancellationToken cancellationToken) =>
        ConnectAsync(location, timeout, Follow, cancellationToken);

    /// <summary>Offers this node as a later host of the store.</summary>
    public Task OfferAsync(Store store, CancellationToken cancellationToken) =>
        store.SetAsync(OfferKey(options.NodeRank), EncodeAddress(), cancellationToken);

    /// <summary>Moves the values to another node. If that fails, they stay here.</summary>
    /// <exception cref="SkeinException">That node was not reached.</exception>
    public async Task MoveToAsync(int node, CancellationToken cancellationToken)
    {
        string target = Encoding.UTF8.GetString(
            await server.Store.GetAsync(OfferKey(node), TimeSpan.Zero, cancellationToken).ConfigureAwait(false));
        await using TcpStore successor = await ConnectAsync(target, options.Timeout, moved: null, cancellationToken).ConfigureAwait(false);
        await server.MoveAsync(successor, target, cancellationToken).ConfigureAwait(false);
        Follow(target);
    }

    public async ValueTask DisposeAsync()
    {
        await closing.CancelAsync().ConfigureAwait(false);
        await announcing.ConfigureAwait(false);
        await signpost.DisposeAsync().ConfigureAwait(false);
        await server.DisposeAsync().ConfigureAwait(false);
        closing.Dispose();
    }

    private static string ArrivalKey(int node) => $"launcher/arrived/{node}";

    private static string OfferKey(int node) => $"launcher/store/{node}";

    /// <summary>Returns the address of a running job's store; null if the job is new, as is certain once all nodes have arrived.</summary>
    private static async Task<string?> FindRunningJobAsync(Store lobby, LaunchOptions options, CancellationToken cancellationToken)
    {
        string[] keys = [LocationKey, .. Enumerable.Range(0, options.Nodes).Select(ArrivalKey)];
        double patience = Math.Min(LongestSearch.TotalMilliseconds, options.Timeout.TotalMilliseconds / 2);
        for (long start = options.Clock.GetTimestamp(); options.Clock.GetElapsedTime(start).TotalMilliseconds < patience;)
        {
            string?[] values = await lobby.ReadAllAsync(keys, cancellationToken).ConfigureAwait(false);
            if (values[0] is not null || !values.Skip(1).Contains(null)) return values[0];
            await Task.Delay(Poll, cancellationToken).ConfigureAwait(false);
        }

        if (options.RunDirectory is not { } run || !File.Exists(Path.Combine(run, RunFiles.Summary))) return null;
        throw new LaunchException(
            $"{run} holds a finished run and other nodes are missing, so the job seems to have ended without node 0: to train again, "
            + "start all nodes, or choose another --run-dir");
    }

    private byte[] EncodeAddress() => Encoding.UTF8.GetBytes(advertised);

    private Task<TcpStore> ConnectAsync(string address, TimeSpan timeout, Action<string>? moved, CancellationToken cancellationToken)
    {
        (string host, int port) = HostPort.Read(address)
            ?? throw new RendezvousException($"the store's address is '{address}'; check that all nodes run the same version of Skein");
        return TcpStore.ConnectAsync(host, port, secret, timeout, options.Node, moved, cancellationToken);
    }

    private void Follow(string address)
    {
        location = address;
        signpost.RedirectTo(address);
    }

    private async Task AnnounceAsync()
    {
        while (!closing.IsCancellationRequested)
        {
            try
            {
                await Task.Delay(AnnouncementInterval, closing.Token).ConfigureAwait(false);
                if (!IsHere) continue;
                await using TcpStore lobby = await TcpStore.ConnectAsync(
                    options.RendezvousHost!, options.RendezvousPort, secret, 3 * AnnouncementInterval, closing.Token).ConfigureAwait(false);
                if (IsHere) await lobby.SetAsync(LocationKey, EncodeAddress(), closing.Token).ConfigureAwait(false);
            }
            catch (Exception error) when (error is SkeinException or OperationCanceledException)
            {
                options.Logger.LogDebug("node 0 has no replacement yet: {Message}", error.Message);
            }
        }
    }
}
