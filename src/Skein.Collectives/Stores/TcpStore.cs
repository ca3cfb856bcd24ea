using System.Collections.Concurrent;
using Skein.Collectives.Connections;
using Skein.Core.Wire;

namespace Skein.Collectives.Stores;

/// <summary>
/// A client of the rendezvous key-value store in a <see cref="TcpStoreServer"/>. Concurrent requests share one authenticated connection.
/// </summary>
internal sealed class TcpStore : Store
{
    // A busy server may say this much later than its own limit that nobody set a key.
    private static readonly TimeSpan AnswerGrace = TimeSpan.FromSeconds(5);

    private readonly JobSecret secret;
    private readonly TimeSpan answerTimeout;
    private readonly NodeAddress node;
    private readonly Action<string>? moved;
    private readonly ConcurrentDictionary<int, PendingRequest> pending = new();
    private readonly CancellationTokenSource closing = new();
    private readonly Lock sending = new();
    private readonly Task receiving;
    private FrameConnection connection;
    private string address;
    private volatile Exception? lost;
    private int lastId;

    private TcpStore(
        FrameConnection connection, string address, JobSecret secret, TimeSpan answerTimeout, NodeAddress node, Action<string>? moved)
    {
        this.connection = connection;
        this.address = address;
        this.secret = secret;
        this.answerTimeout = answerTimeout;
        this.node = node;
        this.moved = moved;
        receiving = Task.Run(ReceiveAsync);
    }

    /// <summary>Connects, trying again until <paramref name="timeout"/> while the server has not started yet.</summary>
    /// <param name="host">The server's name or address.</param>
    /// <param name="port">The server's port.</param>
    /// <param name="secret">The job's secret.</param>
    /// <param name="timeout">For connecting, and later the longest that the server may take to answer.</param>
    /// <param name="cancellationToken">Ends the attempts early.</param>
    /// <exception cref="JobAuthenticationException">The server's secret differs.</exception>
    /// <exception cref="RendezvousException">The server was not reached in time.</exception>
    public static Task<TcpStore> ConnectAsync(
        string host, int port, JobSecret secret, TimeSpan timeout, CancellationToken cancellationToken = default) =>
        ConnectAsync(host, port, secret, timeout, NodeAddress.Default, moved: null, cancellationToken);

    /// <summary>Connects likewise from a node, and reports the store's new <c>HOST:PORT</c> whenever it has moved.</summary>
    internal static async Task<TcpStore> ConnectAsync(
        string host, int port, JobSecret secret, TimeSpan timeout, NodeAddress node, Action<string>? moved,
        CancellationToken cancellationToken)
    {
        ArgumentException.ThrowIfNullOrEmpty(host);
        CheckTimeout(timeout);
        FrameConnection connection = await OpenAsync(node.Route(host), port, secret, timeout, cancellationToken).ConfigureAwait(false);
        return new TcpStore(connection, AuthenticatedConnection.Name(host, port), secret, timeout, node, moved);
    }

    /// <inheritdoc/>
    /// <exception cref="PeerLostException">The server ended.</exception>
    public override Task SetAsync(string key, ReadOnlyMemory<byte> value, CancellationToken cancellationToken = default)
    {
        CheckKey(key);
        CheckValue(key, value);
        return AskAsync(new StoreRequest(StoreOperation.Set, NextId(), key, Value: value), answerTimeout, cancellationToken);
    }

    /// <inheritdoc/>
    /// <exception cref="PeerLostException">The server ended.</exception>
    public override async Task<byte[]> GetAsync(string key, TimeSpan timeout, CancellationToken cancellationToken = default)
    {
        CheckKey(key);
        CheckTimeout(timeout);
        long milliseconds = (long)Math.Ceiling(timeout.TotalMilliseconds);
        TimeSpan limit = (timeout > answerTimeout ? timeout : answerTimeout) + AnswerGrace;
        StoreReply reply = await AskAsync(
            new StoreRequest(StoreOperation.Get, NextId(), key, milliseconds), limit, cancellationToken).ConfigureAwait(false);
        return reply.Status == StoreStatus.TimedOut
            ? throw NobodySet(key, timeout, $"the store at {address}")
            : reply.Value.ToArray();
    }

    /// <inheritdoc/>
    /// <exception cref="PeerLostException">The server ended.</exception>
    public override async Task<long> AddAsync(string key, long delta, CancellationToken cancellationToken = default)
    {
        CheckKey(key);
        StoreReply reply = await AskAsync(
            new StoreRequest(StoreOperation.Add, NextId(), key, delta), answerTimeout, cancellationToken).ConfigureAwait(false);
        return reply.Status == StoreStatus.NotAnInteger ? throw NotAnInteger(key) : reply.Number;
    }

    /// <inheritdoc/>
    /// <exception cref="PeerLostException">The server ended.</exception>
    public override async Task<bool> CompareAndSetAsync(
        string key, ReadOnlyMemory<byte>? expected, ReadOnlyMemory<byte> desired, CancellationToken cancellationToken = default)
    {
        CheckKey(key);
        CheckValue(key, desired);
        if (expected is { } bytes) CheckValue(key, bytes);
        StoreReply reply = await AskAsync(
            new StoreRequest(StoreOperation.CompareAndSet, NextId(), key, 0, expected, desired), answerTimeout,
            cancellationToken).ConfigureAwait(false);
        return reply.Number == 1;
    }

    /// <inheritdoc/>
    /// <exception cref="PeerLostException">The server ended.</exception>
    public override async Task<bool> DeleteAsync(string key, CancellationToken cancellationToken = default)
    {
        CheckKey(key);
        StoreReply reply = await AskAsync(
            new StoreRequest(StoreOperation.Delete, NextId(), key), answerTimeout, cancellationToken).ConfigureAwait(false);
        return reply.Number == 1;
    }

    /// <inheritdoc/>
    public override async ValueTask DisposeAsync()
    {
        lost ??= new ObjectDisposedException(nameof(TcpStore));
        await closing.CancelAsync().ConfigureAwait(false);
        await receiving.ConfigureAwait(false);
        await connection.DisposeAsync().ConfigureAwait(false);
    }

    internal override async Task<string?[]> ReadAllAsync(IReadOnlyList<string> keys, CancellationToken cancellationToken)
    {
        StoreReply[] replies = await Task.WhenAll(keys.Chunk(StoreTexts.Max).Select(some => AskAsync(
            new StoreRequest(StoreOperation.Read, NextId(), some[0], Value: StoreTexts.Encode(some)), answerTimeout + AnswerGrace,
            cancellationToken))).ConfigureAwait(false);
        return [.. replies.SelectMany(static reply => StoreTexts.Decode(reply.Value.Span))];
    }

    private static async Task<FrameConnection> OpenAsync(
        string host, int port, JobSecret secret, TimeSpan timeout, CancellationToken cancellationToken)
    {
        PeerStream stream = await AuthenticatedConnection.ConnectStreamAsync(
            host, port, secret, ConnectionPurpose.Store, ReadOnlyMemory<byte>.Empty, timeout, cancellationToken).ConfigureAwait(false);
        return new FrameConnection(stream, StoreReply.MaximumLength);
    }

    private int NextId() => Interlocked.Increment(ref lastId);

    private async Task<StoreReply> AskAsync(StoreRequest request, TimeSpan limit, CancellationToken cancellationToken)
    {
        var answer = new TaskCompletionSource<StoreReply>(TaskCreationOptions.RunContinuationsAsynchronously);
        byte[] frame = request.Encode();
        ConnectionEvents.Requested?.Invoke(request.Key);
        try
        {
            lock (sending)
            {
                pending[request.Id] = new(frame, answer);
                // Checked after the entry is added, because whoever sets it then fails all entries.
                if (lost is { } error) throw error;
                _ = connection.SendAsync(frame);
            }

            return await answer.Task.WaitAsync(limit, cancellationToken).ConfigureAwait(false);
        }
        catch (TimeoutException error)
        {
            throw new CollectiveTimeoutException(
                $"the store at {address} did not answer within {limit.TotalSeconds:0.###} s ({request.Operation} of the key "
                + $"'{request.Key}'); the process that hosts it hangs, or the network lost it", error);
        }
        finally
        {
            pending.TryRemove(request.Id, out _);
        }
    }

    private async Task ReceiveAsync()
    {
        try
        {
            while (await connection.ReceiveAsync(closing.Token).ConfigureAwait(false) is { } content)
            {
                StoreReply reply = StoreReply.Decode(content);
                if (reply.Status == StoreStatus.Moved) await FollowAsync(Encoding.UTF8.GetString(reply.Value.Span)).ConfigureAwait(false);
                else if (pending.TryRemove(reply.Id, out PendingRequest? request)) request.Answer.TrySetResult(reply);
            }

            lost ??= new PeerLostException(
                $"the store at {address} was lost: its connection closed (the process that hosts it ended or was killed)");
        }
        catch (InvalidDataException error)
        {
            lost ??= new PeerLostException($"the store at {address} was lost: it sent a malformed reply: {error.Message}", error);
        }
        catch (Exception error) when (error is SkeinException or OperationCanceledException)
        {
            lost ??= new PeerLostException($"the store at {address} was lost: {error.Message}", error);
        }

        foreach (PendingRequest request in pending.Values) request.Answer.TrySetException(lost);
    }

    /// <summary>Connects to the store's new address, and repeats the unanswered requests there.</summary>
    private async Task FollowAsync(string target)
    {
        (string host, int port) = HostPort.Read(target) ?? throw new InvalidDataException("its new address is not valid");
        address = target;
        moved?.Invoke(target);
        await connection.DisposeAsync().ConfigureAwait(false);
        FrameConnection next = await OpenAsync(node.Route(host), port, secret, answerTimeout, closing.Token).ConfigureAwait(false);
        lock (sending)
        {
            connection = next;
            foreach ((_, PendingRequest request) in pending.ToArray().OrderBy(static entry => entry.Key)) _ = next.SendAsync(request.Frame);
        }
    }

    private sealed record PendingRequest(byte[] Frame, TaskCompletionSource<StoreReply> Answer);
}
