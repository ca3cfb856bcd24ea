using System.Net.Sockets;
using System.Text.Json;
using System.Text.Json.Serialization;
using Microsoft.Extensions.Logging;
using Skein.Core.Files;

namespace Skein.Federated.Devices.Client;

/// <summary>
/// Enforces <see cref="FederatedClientOptions.MaxBytesPerDay"/> on the bytes that cross the device's sockets. Thread-safe.
/// </summary>
/// <remarks>
/// The count on disk runs ahead of the real one by at most a step, so a crash never resets the budget and writes stay rare.
/// </remarks>
internal sealed partial class TrafficBudget : IDisposable
{
    /// <summary>A generous estimate of a TLS handshake and a round's small messages.</summary>
    public const int OverheadBytes = 16 << 10;

    private const int StepsPerDay = 32;

    private static readonly StoredFormat Format = new("skein-device-traffic", 1);

    private readonly Lock counting = new();
    private readonly FederatedClientOptions options;
    private readonly string path;
    private readonly long limit;
    private Usage stored;
    private long used;
    private bool isDisposed;

    public TrafficBudget(FederatedClientOptions options, long limit)
    {
        (this.options, this.limit, path) = (options, limit, Path.Combine(options.StateDirectory, "traffic.json"));
        stored = Load();
        used = stored.Bytes;
    }

    private DateOnly Today => DateOnly.FromDateTime(options.TimeProvider.GetUtcNow().UtcDateTime);

    /// <summary>Returns whether today's budget has room for a transfer.</summary>
    /// <exception cref="FederatedException">No day's budget has.</exception>
    public bool Allows(long bytes)
    {
        // Each day begins with a new connection.
        if (bytes > limit - OverheadBytes)
        {
            throw new FederatedException(
                $"the next transfer needs about {bytes} bytes, but this device's limit is {limit} bytes per day: raise the limit, or start "
                + "the server with --compression and --model-compression");
        }

        lock (counting) return bytes <= Remaining();
    }

    /// <summary>Waits, if necessary for the next day, until the budget has room for a transfer.</summary>
    public async Task WaitAsync(long bytes, CancellationToken cancellationToken)
    {
        while (!Allows(bytes))
        {
            TimeSpan rest = TimeSpan.FromDays(1) - options.TimeProvider.GetUtcNow().TimeOfDay;
            Task tomorrow = Task.Delay(rest, options.TimeProvider, cancellationToken);
            options.Logger.LogWarning("the daily limit of {Limit} bytes is reached; this device pauses until 00:00 UTC", limit);
            await tomorrow.ConfigureAwait(false);
        }
    }

    /// <summary>Opens a TCP connection whose bytes count, and whose reads and writes fail once the budget is spent.</summary>
    public async ValueTask<Stream> ConnectAsync(SocketsHttpConnectionContext context, CancellationToken cancellationToken)
    {
        var socket = new Socket(SocketType.Stream, ProtocolType.Tcp) { NoDelay = true };
        try
        {
            await socket.ConnectAsync(context.DnsEndPoint, cancellationToken).ConfigureAwait(false);
            return new MeteredStream(socket, this);
        }
        catch
        {
            socket.Dispose();
            throw;
        }
    }

    /// <summary>Stores the exact count.</summary>
    public void Dispose()
    {
        lock (counting)
        {
            if (isDisposed) return;
            isDisposed = true;
            try
            {
                if (used != stored.Bytes) Store(used);
            }
            catch (IOException)
            {
                // The stored count is larger, which is safe.
            }
        }
    }

    private long Remaining()
    {
        // A clock that was set back, as on a device without a battery, must not start a new budget.
        if (Today > stored.Day) (stored, used) = (new Usage(Today, 0), 0);
        return limit - used;
    }

    private void Spend(int bytes)
    {
        lock (counting)
        {
            if (isDisposed) throw new IOException("the connection is closed");
            bool fits = bytes <= Remaining();
            used = fits ? used + bytes : Math.Max(used, limit);
            if (used > stored.Bytes) Store(Math.Min(limit, used + (limit / StepsPerDay)));
            if (!fits) throw new IOException($"the daily limit of {limit} bytes is reached");
        }
    }

    private void Store(long bytes)
    {
        Usage usage = stored with { Bytes = bytes };
        DeviceFiles.Write(path, file => JsonSerializer.Serialize(file, usage, UsageJson.Default.Usage));
        stored = usage;
    }

    private Usage Load()
    {
        if (!File.Exists(path)) return new Usage(Today, 0);
        byte[] content = BoundedFile.ReadAllBytes(path);
        Format.Check(path, content);
        try
        {
            if (JsonSerializer.Deserialize(content, UsageJson.Default.Usage) is { Bytes: >= 0 } usage) return usage;
        }
        catch (JsonException)
        {
            // Handled below.
        }

        options.Logger.LogWarning("{Path} is damaged, so today's traffic limit counts as reached", path);
        return new Usage(Today, limit);
    }

    private sealed record Usage(DateOnly Day, long Bytes)
    {
        public int Version { get; } = Format.Version;
    }

    [JsonSourceGenerationOptions(JsonSerializerDefaults.Web)]
    [JsonSerializable(typeof(Usage))]
    private sealed partial class UsageJson : JsonSerializerContext;

    // TLS over HTTP/2 uses only these two overloads.
    private sealed class MeteredStream(Socket socket, TrafficBudget budget) : NetworkStream(socket, ownsSocket: true)
    {
        public override async ValueTask<int> ReadAsync(Memory<byte> buffer, CancellationToken cancellationToken = default)
        {
            int count = await base.ReadAsync(buffer, cancellationToken).ConfigureAwait(false);
            budget.Spend(count);
            return count;
        }

        public override async ValueTask WriteAsync(ReadOnlyMemory<byte> buffer, CancellationToken cancellationToken = default)
        {
            budget.Spend(buffer.Length);
            await base.WriteAsync(buffer, cancellationToken).ConfigureAwait(false);
        }
    }
}
