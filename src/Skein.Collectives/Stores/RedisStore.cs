using System.Collections.Concurrent;
using StackExchange.Redis;

namespace Skein.Collectives.Stores;

/// <summary>
/// A rendezvous store in a Redis server or Redis Cluster, for jobs that must outlive rank 0. Keys are prefixed with the job id and expire
/// 30 days after their last write. Outages shorter than 10 s are tolerated. <see cref="GetAsync"/> polls every 5 to 100 ms.
/// </summary>
internal sealed class RedisStore : Store
{
    private const string CompareAndSetScript =
        """
        local present = redis.call('GET', KEYS[1])
        if ARGV[1] == '1' then
            if present ~= ARGV[2] then return 0 end
        elseif present then
            return 0
        end
        redis.call('SET', KEYS[1], ARGV[3], 'EX', ARGV[4])
        return 1
        """;

    private const string AddScript =
        """
        local sum = redis.call('INCRBY', KEYS[1], ARGV[1])
        redis.call('EXPIRE', KEYS[1], ARGV[2])
        return redis.call('GET', KEYS[1])
        """;

    // A rank that is started again after long still has to find the others.
    private static readonly TimeSpan Expiry = TimeSpan.FromDays(30);

    // Also how long a call waits for a server that is restarting or failing over, before the server counts as lost.
    private static readonly TimeSpan AnswerTimeout = TimeSpan.FromSeconds(10);

    private static readonly TimeSpan FirstDelay = TimeSpan.FromMilliseconds(5);
    private static readonly TimeSpan LongestDelay = TimeSpan.FromMilliseconds(100);

    private readonly ConnectionMultiplexer connection;
    private readonly IDatabase database;
    private readonly string prefix;
    private readonly string name;
    private readonly ConcurrentDictionary<string, bool> written = new();

    private RedisStore(ConnectionMultiplexer connection, string jobId, string name)
    {
        this.connection = connection;
        database = connection.GetDatabase();
        prefix = $"skein:{jobId}:";
        this.name = name;
    }

    /// <summary>Connects to a Redis server, retrying for up to <paramref name="timeout"/> while it is unreachable.</summary>
    /// <param name="configuration">
    /// A URL, <c>redis://[USER[:PASSWORD]@]HOST[:PORT][/DATABASE]</c> or <c>rediss://…[?ssl_ca_certs=FILE]</c> for TLS, whose password
    /// defaults to <c>SKEIN_REDIS_PASSWORD</c>; or a StackExchange.Redis connection string such as <c>host:6379,ssl=true</c>. Never logged.
    /// </param>
    /// <param name="jobId">Separates the keys of jobs that share the server.</param>
    /// <param name="timeout">The time limit for connecting: above 0, at most 24 days.</param>
    /// <param name="cancellationToken">Cancels the attempts.</param>
    /// <exception cref="RendezvousException">
    /// The configuration is invalid, the server is unreachable, or it rejected the credentials.
    /// </exception>
    public static async Task<RedisStore> ConnectAsync(
        string configuration, string jobId, TimeSpan timeout, CancellationToken cancellationToken = default)
    {
        ArgumentException.ThrowIfNullOrEmpty(jobId);
        ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(timeout, TimeSpan.Zero);
        CheckTimeout(timeout);
        ConfigurationOptions options = RedisAddress.Parse(configuration);
        string name = $"the Redis store at {RedisAddress.NameOf(options)}";
        TimeSpan patience = timeout < AnswerTimeout ? timeout : AnswerTimeout;
        options.ConnectTimeout = options.SyncTimeout = options.AsyncTimeout = (int)Math.Ceiling(patience.TotalMilliseconds);
        options.ConnectRetry = 0;
        options.AbortOnConnectFail = true;
        using var deadline = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        deadline.CancelAfter(timeout);
        ConnectionFailureType failure = ConnectionFailureType.UnableToConnect;
        while (true)
        {
            Task<ConnectionMultiplexer> connecting = ConnectionMultiplexer.ConnectAsync(options);
            try
            {
                return new RedisStore(await connecting.WaitAsync(deadline.Token).ConfigureAwait(false), jobId, name);
            }
            catch (RedisConnectionException error)
            {
                failure = error.FailureType;
            }
            catch (OperationCanceledException)
            {
                _ = DiscardAsync(connecting);
            }

            cancellationToken.ThrowIfCancellationRequested();
            if (failure == ConnectionFailureType.AuthenticationFailure || deadline.IsCancellationRequested)
            {
                // Without the library's message and inner error, which may quote the configuration.
                throw new RendezvousException(
                    $"could not connect to {name} within {timeout.TotalSeconds:0.###} s: {failure}; "
                    + "check that the server is running, that the user, password and database in SKEIN_REDIS_STORE are right "
                    + "and, with TLS, that the server's certificate is trusted");
            }

            await Task.WhenAny(Task.Delay(LongestDelay, deadline.Token)).ConfigureAwait(false);
        }
    }

    /// <inheritdoc/>
    /// <exception cref="PeerLostException">The server was lost.</exception>
    public override Task SetAsync(string key, ReadOnlyMemory<byte> value, CancellationToken cancellationToken = default)
    {
        CheckKey(key);
        CheckValue(key, value);
        written[key] = true;
        return AskAsync(database.StringSetAsync(prefix + key, value, Expiry), cancellationToken);
    }

    /// <inheritdoc/>
    /// <exception cref="PeerLostException">The server was lost.</exception>
    public override async Task<byte[]> GetAsync(string key, TimeSpan timeout, CancellationToken cancellationToken = default)
    {
        CheckKey(key);
        CheckTimeout(timeout);
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        limit.CancelAfter(timeout);
        TimeSpan delay = FirstDelay;
        while (true)
        {
            byte[]? value = await AskAsync(database.StringGetAsync(prefix + key), cancellationToken).ConfigureAwait(false);
            if (value is not null) return value;
            try
            {
                await Task.Delay(delay, limit.Token).ConfigureAwait(false);
            }
            catch (OperationCanceledException) when (!cancellationToken.IsCancellationRequested)
            {
                throw NobodySet(key, timeout, name);
            }

            delay = delay * 2 < LongestDelay ? delay * 2 : LongestDelay;
        }
    }

    /// <inheritdoc/>
    /// <exception cref="PeerLostException">The server was lost.</exception>
    public override async Task<long> AddAsync(string key, long delta, CancellationToken cancellationToken = default)
    {
        CheckKey(key);
        written[key] = true;
        try
        {
            // The sum travels as text: Lua's numbers are doubles, which are exact only up to 2^53.
            RedisResult sum = await AskAsync(
                database.ScriptEvaluateAsync(AddScript, [prefix + key], [delta, (long)Expiry.TotalSeconds]),
                cancellationToken).ConfigureAwait(false);
            return (long)sum;
        }
        catch (RedisServerException error) when (IsNotAnInteger(error))
        {
            throw NotAnInteger(key);
        }
    }

    /// <inheritdoc/>
    /// <exception cref="PeerLostException">The server was lost.</exception>
    public override async Task<bool> CompareAndSetAsync(
        string key, ReadOnlyMemory<byte>? expected, ReadOnlyMemory<byte> desired, CancellationToken cancellationToken = default)
    {
        CheckKey(key);
        CheckValue(key, desired);
        written[key] = true;
        RedisValue[] arguments = [expected is null ? 0 : 1, expected ?? default, desired, (long)Expiry.TotalSeconds];
        return (bool)await AskAsync(
            database.ScriptEvaluateAsync(CompareAndSetScript, [prefix + key], arguments), cancellationToken).ConfigureAwait(false);
    }

    /// <inheritdoc/>
    /// <exception cref="PeerLostException">The server was lost.</exception>
    public override Task<bool> DeleteAsync(string key, CancellationToken cancellationToken = default)
    {
        CheckKey(key);
        written.TryRemove(key, out _);
        return AskAsync(database.KeyDeleteAsync(prefix + key), cancellationToken);
    }

    /// <inheritdoc/>
    public override ValueTask DisposeAsync() => connection.DisposeAsync();

    internal override async Task<string?[]> ReadAllAsync(IReadOnlyList<string> keys, CancellationToken cancellationToken)
    {
        RedisKey[] prefixed = [.. keys.Select(key => prefix + key)];
        // A cluster refuses an MGET whose keys are in different hash slots. A single server has no slots.
        bool usesOneCommand = prefixed.Length > 1 && connection.GetHashSlot(prefixed[0]) < 0;
        Task<RedisValue[]> reading = usesOneCommand
            ? database.StringGetAsync(prefixed)
            : Task.WhenAll(prefixed.Select(key => database.StringGetAsync(key)));
        return (await AskAsync(reading, cancellationToken).ConfigureAwait(false)).ToStringArray();
    }

    /// <summary>Deletes the keys written through this object when a job has ended. Waits for one round trip at most.</summary>
    internal async Task RemoveLocalKeysAsync()
    {
        try
        {
            // One DEL per key, pipelined: a cluster refuses a DEL whose keys are in different hash slots.
            await Task.WhenAll(written.Keys.Select(key => DeleteAsync(key))).ConfigureAwait(false);
        }
        catch (SkeinException)
        {
            // The server is gone, or the keys stay there until they expire.
        }
    }

    private async Task<T> AskAsync<T>(Task<T> answer, CancellationToken cancellationToken)
    {
        try
        {
            return await answer.WaitAsync(cancellationToken).ConfigureAwait(false);
        }
        catch (RedisConnectionException error)
        {
            throw new PeerLostException($"{name} was lost: {error.FailureType}");
        }
        catch (RedisTimeoutException)
        {
            throw new PeerLostException($"{name} was lost: it did not answer within {connection.TimeoutMilliseconds} ms");
        }
        catch (Exception error) when (error is RedisServerException or RedisCommandException && !IsNotAnInteger(error))
        {
            throw new RendezvousException(
                $"{name} refused a request: {error.Message}; check the user's permissions, "
                + "the database and the server's memory limit, and SKEIN_REDIS_STORE",
                error);
        }
    }

    private static bool IsNotAnInteger(Exception error) => error.Message.Contains("not an integer") || error.Message.Contains("overflow");

    private static async Task DiscardAsync(Task<ConnectionMultiplexer> connecting)
    {
        try
        {
            await (await connecting.ConfigureAwait(false)).DisposeAsync().ConfigureAwait(false);
        }
        catch (RedisConnectionException)
        {
            // The connection had not come about, so there is none to close.
        }
    }
}
