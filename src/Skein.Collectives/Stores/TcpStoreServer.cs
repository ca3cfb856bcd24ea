using System.Net;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives.Connections;

namespace Skein.Collectives.Stores;

/// <summary>
/// Serves a store in this process's memory to the job's ranks, who connect with <see cref="TcpStore"/>. Hosted by rank
/// 0 or by the launcher; the values live as long as it does.
/// </summary>
internal sealed class TcpStoreServer : IAsyncDisposable
{
    // Every client of an elastic job asks at least once a second.
    private static readonly TimeSpan LongestRedirecting = TimeSpan.FromSeconds(3);

    private readonly InProcessStore store = new();
    private readonly HashSet<FrameConnection> connections = [];
    private readonly ILogger logger;
    private readonly Lock changing = new();

    // Null while the store is here. It completes with the new HOST:PORT, or with null if the move has failed.
    private volatile Task<string?>? move;
    private bool disposed;

    private TcpStoreServer(AuthenticatedListener listener, ILogger logger)
    {
        Listener = listener;
        this.logger = logger;
        listener.Serve(ConnectionPurpose.Store, ServeAsync);
    }

    /// <summary>The listening address, including the actual port if port 0 was requested.</summary>
    public IPEndPoint Endpoint => Listener.Endpoint;

    /// <summary>The underlying store, for direct use by the hosting process. The server disposes it.</summary>
    public Store Store => store;

    /// <summary>The store's listener, so that its host can serve other purposes at the same address.</summary>
    internal AuthenticatedListener Listener { get; }

    /// <summary>Starts the store server; port 0 picks a free port.</summary>
    /// <param name="endpoint">Where to listen; the IPv6 any-address also accepts IPv4.</param>
    /// <param name="secret">What every client must know.</param>
    /// <param name="logger">Where refused clients are reported.</param>
    /// <exception cref="RendezvousException">The address cannot be listened at, for example because the port is in use.</exception>
    public static TcpStoreServer Start(IPEndPoint endpoint, JobSecret secret, ILogger? logger = null) =>
        StartWithin(ports: null, endpoint, secret, logger);

    /// <inheritdoc cref="AuthenticatedListener.StartWithin"/>
    internal static TcpStoreServer StartWithin(PortRange? ports, IPEndPoint endpoint, JobSecret secret, ILogger? logger) =>
        new(AuthenticatedListener.StartWithin(ports, endpoint, secret, logger), logger ?? NullLogger.Instance);

    /// <summary>Closes every connection: the clients' waiting calls fail at once.</summary>
    public async ValueTask DisposeAsync()
    {
        await Listener.DisposeAsync().ConfigureAwait(false);
        FrameConnection[] open;
        lock (connections)
        {
            disposed = true;
            open = [.. connections];
        }

        await Task.WhenAll(open.Select(connection => connection.DisposeAsync().AsTask())).ConfigureAwait(false);
        await store.DisposeAsync().ConfigureAwait(false);
    }

    /// <summary>Sends all clients to the server at a <c>HOST:PORT</c> from their next request on.</summary>
    internal void RedirectTo(string address) => move = Task.FromResult<string?>(address);

    /// <summary>
    /// Copies the values to another server while requests wait, and gives the clients a few seconds to follow. If the copy fails, this
    /// server continues.
    /// </summary>
    internal async Task MoveAsync(Store successor, string address, CancellationToken cancellationToken)
    {
        var moved = new TaskCompletionSource<string?>(TaskCreationOptions.RunContinuationsAsynchronously);
        lock (changing) move = moved.Task;
        try
        {
            IEnumerable<Task> copies = store.ListValues().Select(entry => successor.SetAsync(entry.Key, entry.Value, cancellationToken));
            await Task.WhenAll(copies).ConfigureAwait(false);
        }
        catch
        {
            move = null;
            moved.SetResult(null);
            throw;
        }

        moved.SetResult(address);
        for (Task deadline = Task.Delay(LongestRedirecting, CancellationToken.None); HasClients() && !deadline.IsCompleted;)
        {
            await Task.Delay(LongestRedirecting / 50, CancellationToken.None).ConfigureAwait(false);
        }
    }

    private bool HasClients()
    {
        lock (connections) return connections.Count > 0;
    }

    /// <summary>Carries out a request or redirects it, and returns the sending of the reply.</summary>
    private async Task<Task> BeginReplyAsync(FrameConnection connection, StoreRequest request, CancellationToken closed)
    {
        while (true)
        {
            Task<string?>? current;
            // The values change before ReplyAsync first yields, so a move's copy has every change that gets a reply.
            lock (changing)
            {
                current = move;
                if (current is null) return ReplyAsync(connection, request, closed);
            }

            if (await current.ConfigureAwait(false) is not { } address) continue;
            return connection.SendAsync(new StoreReply(request.Id, StoreStatus.Moved, 0, Encoding.UTF8.GetBytes(address)).Encode());
        }
    }

    private async Task ServeAsync(PeerStream stream, ReadOnlyMemory<byte> hello)
    {
        await using var connection = new FrameConnection(stream, StoreRequest.MaximumLength);
        using var closed = new CancellationTokenSource();
        lock (connections)
        {
            if (disposed) return;
            connections.Add(connection);
        }

        try
        {
            while (await connection.ReceiveAsync().ConfigureAwait(false) is { } content)
            {
                StoreRequest request = StoreRequest.Decode(content);
                Task reply = await BeginReplyAsync(connection, request, closed.Token).ConfigureAwait(false);

                // Only a Get may wait; all else is answered before the next request is read, so that a client that
                // does not read its replies cannot pile them up here.
                if (request.Operation != StoreOperation.Get || reply.IsCompleted) await reply.ConfigureAwait(false);
            }
        }
        catch (InvalidDataException error)
        {
            logger.LogWarning("The store at {Endpoint} closed a connection: {Reason}", Endpoint, error.Message);
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            // The client has ended, or the server ends.
            logger.LogDebug("The store at {Endpoint} closed a connection: {Reason}", Endpoint, error.Message);
        }
        finally
        {
            lock (connections) connections.Remove(connection);
            await closed.CancelAsync().ConfigureAwait(false);
        }
    }

    private async Task ReplyAsync(FrameConnection connection, StoreRequest request, CancellationToken closed)
    {
        try
        {
            StoreReply reply = await ExecuteAsync(request, closed).ConfigureAwait(false);
            await connection.SendAsync(reply.Encode()).ConfigureAwait(false);
        }
        catch (Exception error) when (request.Operation == StoreOperation.Get
            && error is OperationCanceledException or IOException or ObjectDisposedException)
        {
            // The client, who alone could be told, is gone.
        }
    }

    private async Task<StoreReply> ExecuteAsync(StoreRequest request, CancellationToken closed)
    {
        var done = new StoreReply(request.Id, StoreStatus.Done);
        try
        {
            switch (request.Operation)
            {
                case StoreOperation.Set:
                    await store.SetAsync(request.Key, request.Value, closed).ConfigureAwait(false);
                    return done;
                case StoreOperation.Get:
                    TimeSpan timeout = TimeSpan.FromMilliseconds(request.Number);
                    return done with { Value = await store.GetAsync(request.Key, timeout, closed).ConfigureAwait(false) };
                case StoreOperation.Read:
                    string[] keys = Array.ConvertAll(StoreTexts.Decode(request.Value.Span), static key => key ?? "");
                    return done with { Value = StoreTexts.Encode(await store.ReadAllAsync(keys, closed).ConfigureAwait(false)) };
                case StoreOperation.Add:
                    return done with { Number = await store.AddAsync(request.Key, request.Number, closed).ConfigureAwait(false) };
                case StoreOperation.CompareAndSet:
                    bool set = await store.CompareAndSetAsync(request.Key, request.Expected, request.Value, closed).ConfigureAwait(false);
                    return done with { Number = set ? 1 : 0 };
                default:
                    return done with { Number = await store.DeleteAsync(request.Key, closed).ConfigureAwait(false) ? 1 : 0 };
            }
        }
        catch (CollectiveTimeoutException)
        {
            return done with { Status = StoreStatus.TimedOut };
        }
        catch (InvalidOperationException error) when (error is not ObjectDisposedException)
        {
            return done with { Status = StoreStatus.NotAnInteger };
        }
        catch (ArgumentException error)
        {
            throw new InvalidDataException($"a request breaks the store's limits: {error.Message}", error);
        }
    }
}
