namespace Skein.Collectives.Rendezvous;

/// <summary>
/// The key-value store for the rendezvous of a job, like <c>torch.distributed.Store</c>. Keys have 1 to 1024 bytes in UTF-8, values at
/// most 1 MiB; anything else is an <see cref="ArgumentException"/>. Every operation is atomic. Thread-safe.
/// </summary>
/// <remarks>
/// <para>
/// To use another service, implement the abstract methods, and set <c>ProcessGroupOptions.Store</c> on every rank. <c>ElasticTrainer</c>
/// and <c>GossipPush</c> take those options too. <c>GetAsync</c> must throw <c>CollectiveTimeoutException</c> if its key is not set in
/// time. Skein neither clears nor disposes the store, so concurrent jobs need different job IDs, and each elastic job needs a new one.
/// </para>
/// <para>
/// The ranks still connect to each other. They need the same secret, and listen on the interface that leads to <c>MasterAddress</c>, which
/// may be any host of the job's network. <c>skein launch</c> cannot see a custom store, so an elastic job regroups only once a lost
/// worker's heartbeats are overdue. The rank that decides the membership reads each rank's keys with concurrent <c>GetAsync</c> calls.
/// </para>
/// </remarks>
public abstract class Store : IAsyncDisposable
{
    internal const int MaximumKeyLength = 1024;
    internal const int MaximumValueLength = 1 << 20;

    /// <summary>Sets <paramref name="key"/>, replacing any value, and wakes the callers that are waiting for it.</summary>
    public abstract Task SetAsync(string key, ReadOnlyMemory<byte> value, CancellationToken cancellationToken = default);

    /// <summary>Returns the value of <paramref name="key"/>, waiting until it is set.</summary>
    /// <param name="key">The key to wait for.</param>
    /// <param name="timeout">0 to 24 days; 0 asks once without waiting.</param>
    /// <param name="cancellationToken">Ends the wait early.</param>
    /// <exception cref="CollectiveTimeoutException">The key was not set within <paramref name="timeout"/>.</exception>
    public abstract Task<byte[]> GetAsync(string key, TimeSpan timeout, CancellationToken cancellationToken = default);

    /// <summary>Adds to the decimal integer at <paramref name="key"/> (0 when absent) and returns the new value.</summary>
    /// <exception cref="InvalidOperationException">The value is not a decimal integer, or the sum exceeds 64 bits.</exception>
    public abstract Task<long> AddAsync(string key, long delta, CancellationToken cancellationToken = default);

    /// <summary>Sets <paramref name="key"/> only if its value is <paramref name="expected"/> (null: only if it does not exist).</summary>
    /// <returns>Whether it was set.</returns>
    public abstract Task<bool> CompareAndSetAsync(
        string key, ReadOnlyMemory<byte>? expected, ReadOnlyMemory<byte> desired, CancellationToken cancellationToken = default);

    /// <summary>Deletes <paramref name="key"/>.</summary>
    /// <returns>Whether it existed.</returns>
    public abstract Task<bool> DeleteAsync(string key, CancellationToken cancellationToken = default);

    /// <summary>Closes the connection without deleting the stored values.</summary>
    public abstract ValueTask DisposeAsync();

    /// <summary>The text at <paramref name="key"/>; null where nobody has set it.</summary>
    internal async Task<string?> TryReadAsync(string key, CancellationToken cancellationToken) =>
        (await ReadAllAsync([key], cancellationToken).ConfigureAwait(false))[0];

    /// <summary>The texts at some keys, in the time of one answer, though not all of one moment; null where nobody has set one.</summary>
    /// <remarks>Not abstract, because a user's subclass cannot override it.</remarks>
    internal virtual Task<string?[]> ReadAllAsync(IReadOnlyList<string> keys, CancellationToken cancellationToken) =>
        Task.WhenAll(keys.Select(key => TryWaitAsync(key, TimeSpan.Zero, cancellationToken)));

    /// <summary>Waits for the text at <paramref name="key"/>; null if nobody sets it in time.</summary>
    internal async Task<string?> TryWaitAsync(string key, TimeSpan timeout, CancellationToken cancellationToken)
    {
        try
        {
            return Encoding.UTF8.GetString(await GetAsync(key, timeout, cancellationToken).ConfigureAwait(false));
        }
        catch (CollectiveTimeoutException)
        {
            return null;
        }
    }

    /// <summary><see cref="CompareAndSetAsync"/> for texts.</summary>
    internal Task<bool> TryReplaceAsync(string key, string? expected, string desired, CancellationToken cancellationToken)
    {
        ReadOnlyMemory<byte>? bytes = null;
        if (expected is not null) bytes = Encoding.UTF8.GetBytes(expected);
        return CompareAndSetAsync(key, bytes, Encoding.UTF8.GetBytes(desired), cancellationToken);
    }

    /// <summary>Parses the text of a counter, which is 0 until somebody adds to it.</summary>
    internal static long ParseCounter(string? text) => text is null ? 0 : long.Parse(text, CultureInfo.InvariantCulture);

    private protected static void CheckKey(string key)
    {
        ArgumentException.ThrowIfNullOrEmpty(key);
        int length = Encoding.UTF8.GetByteCount(key);
        if (length > MaximumKeyLength)
        {
            throw new ArgumentException($"the key has {length} bytes in UTF-8; at most {MaximumKeyLength} are allowed", nameof(key));
        }
    }

    private protected static void CheckValue(string key, ReadOnlyMemory<byte> value)
    {
        if (value.Length > MaximumValueLength)
        {
            throw new ArgumentException(
                $"the value for the key '{key}' has {value.Length} bytes; at most {MaximumValueLength} are allowed", nameof(value));
        }
    }

    private protected static void CheckTimeout(TimeSpan timeout)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(timeout, TimeSpan.Zero);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(timeout, TimeSpan.FromDays(24));
    }

    private protected static CollectiveTimeoutException NobodySet(string key, TimeSpan timeout, string store) => new(
        $"waited {timeout.TotalSeconds:0.###} s for the key '{key}' in {store}, but no rank set it; " +
        "check that every rank was started and is still running");

    private protected static InvalidOperationException NotAnInteger(string key) => new(
        $"cannot add to the key '{key}': its value is not a decimal integer, or the sum exceeds 64 bits");
}
