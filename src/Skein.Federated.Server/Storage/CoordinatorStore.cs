using System.Runtime.InteropServices;
using System.Security.Cryptography;
using System.Text.Json.Serialization;
using Orleans.Providers;
using Orleans.Runtime.Hosting;
using Skein.Core.Files;

namespace Skein.Federated.Server.Storage;

/// <summary>Keeps what outlives a coordinator's process, by name. What is written is durable. Thread-safe.</summary>
internal abstract class CoordinatorStore : IDisposable
{
    /// <summary>The format of grains' states and messages.</summary>
    public static readonly JsonSerializerOptions Json =
        new() { NumberHandling = JsonNumberHandling.AllowNamedFloatingPointLiterals, IncludeFields = true };

    /// <summary>The format of the state as a whole. Version 2 has a <see cref="Grains.RoundHistory"/>.</summary>
    protected static readonly StoredFormat Format = new(StoredFormat.CoordinatorName, 2);

    /// <summary>The folder for what people and devices read: the certificate, and the enrolment token.</summary>
    public abstract string Folder { get; }

    /// <summary>True if what is written is still there when the process has ended.</summary>
    public virtual bool OutlivesProcess => true;

    /// <summary>Returns what has that name, or null.</summary>
    public abstract Task<byte[]?> ReadAsync(string name);

    /// <summary>Writes it, in the place of what had the name.</summary>
    public abstract Task WriteAsync(string name, ReadOnlyMemory<byte> content);

    /// <summary>Writes it, unless there is one of that name.</summary>
    /// <returns>What has the name now.</returns>
    public abstract Task<byte[]> AddAsync(string name, byte[] content);

    /// <summary>Deletes it, if it is there.</summary>
    public abstract Task DeleteAsync(string name);

    /// <summary>Returns what has that name, and a version that changes whenever it is written; null for nothing.</summary>
    /// <remarks>Where one process alone writes, as here, there is one version.</remarks>
    public virtual async Task<(byte[] Content, long Version)?> ReadVersionAsync(string name) =>
        await ReadAsync(name).ConfigureAwait(false) is { } content ? (content, 1) : null;

    /// <summary>Writes it, unless another process has done so meanwhile.</summary>
    /// <param name="name">The name.</param>
    /// <param name="content">The new content.</param>
    /// <param name="version">The version that is replaced; null where there was nothing.</param>
    /// <returns>The new version; null if another process has.</returns>
    public virtual async Task<long?> ReplaceAsync(string name, byte[] content, long? version)
    {
        await WriteAsync(name, content).ConfigureAwait(false);
        return 1;
    }

    /// <summary>Checks the version of the state's format.</summary>
    /// <exception cref="InvalidDataException">A newer version of Skein wrote the state.</exception>
    public async Task CheckFormatAsync()
    {
        if (await ReadAsync(StoredFormat.MarkerName).ConfigureAwait(false) is not { } marker) return;
        Format.Check($"{StoredFormat.MarkerName} of the coordinator's state ({Folder})", marker);
    }

    /// <summary>Records the version of the state's format, which <see cref="CheckFormatAsync"/> reads.</summary>
    public Task MarkFormatAsync() => WriteAsync(StoredFormat.MarkerName, Format.Marker());

    /// <summary>Sets up a silo's membership and grain storage; by default, for a single process.</summary>
    public virtual void Configure(ISiloBuilder silo, SiloEndpoint endpoint)
    {
        silo.UseLocalhostClustering(endpoint.Announced.Port, gatewayPort: 0);
        silo.Services.AddGrainStorage(ProviderConstants.DEFAULT_STORAGE_PROVIDER_NAME, (_, _) => new GrainStates(this));
    }

    /// <summary>Watches a remote store for outages until cancelled.</summary>
    public virtual Task MonitorAsync(CancellationToken cancellationToken) => Task.CompletedTask;

    /// <summary>Opens the store that the options name.</summary>
    /// <exception cref="FederatedException">It is invalid, unreachable, or in use by another coordinator.</exception>
    public static async Task<CoordinatorStore> OpenAsync(FederatedServerOptions options)
    {
        CoordinatorStore store = StateUrl.Parse(options.State) switch
        {
            { IsRedis: true } url => await RedisStore.ConnectAsync(url, options).ConfigureAwait(false),
            { } url => await PostgresStore.ConnectAsync(url, options).ConfigureAwait(false),
            _ => options.State == MemoryStore.Name ? new MemoryStore(options.Folder) : new FolderStore(options.State),
        };
        return options.Updates is { } updates ? new BucketStore(store, updates) : store;
    }

    /// <summary>Writes a file into <see cref="Folder"/>.</summary>
    public void Publish(string name, byte[] content, bool ownerOnly) =>
        DurableFile.Write(Path.Combine(Folder, name), file => file.Write(content), ownerOnly);

    /// <summary>Returns a vector that devices get too.</summary>
    /// <exception cref="FileNotFoundException">It is not there.</exception>
    public async Task<float[]> ReadVectorAsync(string hash) => ToVector(
        await ReadAsync(VectorName(hash)).ConfigureAwait(false)
        ?? throw new FileNotFoundException($"the coordinator's state lacks the vector {hash}: restore it, or use an empty state"));

    /// <summary>Writes a vector.</summary>
    /// <returns>Its hash, by which devices ask for it.</returns>
    public async Task<string> WriteVectorAsync(ReadOnlyMemory<float> vector)
    {
        string hash = HashOf(vector.Span);
        await WriteAsync(VectorName(hash), MemoryMarshal.AsBytes(vector.Span).ToArray()).ConfigureAwait(false);
        return hash;
    }

    /// <summary>Returns the SHA-256 of a vector, in lower-case hexadecimal.</summary>
    public static string HashOf(ReadOnlySpan<float> vector) => HashOf(MemoryMarshal.AsBytes(vector));

    /// <summary>Returns the SHA-256 of what is sent or kept, in lower-case hexadecimal.</summary>
    public static string HashOf(ReadOnlySpan<byte> content) => Convert.ToHexStringLower(SHA256.HashData(content));

    /// <summary>Returns the name of a vector with that hash.</summary>
    public static string VectorName(string hash) => $"vectors/{hash}";

    /// <summary>Returns the numbers that bytes are.</summary>
    public static float[] ToVector(ReadOnlySpan<byte> content) => MemoryMarshal.Cast<byte, float>(content).ToArray();

    public abstract void Dispose();
}
