using Skein.Core.Files;

namespace Skein.Federated.Server.Sites;

/// <summary>A result that all sites have computed alike, such as a round's trees.</summary>
/// <param name="Content">The result, which only the sites and the job interpret.</param>
/// <param name="IsLast">Whether it completes the training.</param>
/// <param name="Members">The sites, in ascending order.</param>
/// <param name="RoundTrips">The number of each site's messages since the previous record.</param>
/// <param name="SumBytes">The bytes of the sums among them, which each site has sent and received.</param>
internal sealed record SiteRecord(byte[] Content, bool IsLast, int[] Members, long RoundTrips, long SumBytes);

/// <summary>The durable part of a federation of trees: its records, and the sites of its latest session. Not thread-safe.</summary>
internal sealed class SiteLog(CoordinatorStore store)
{
    private const string SitesName = "trees/sites";

    private static readonly StoredFormat Format = new("skein-federated-trees", 1);

    private readonly List<SiteRecord> records = [];
    private bool areSitesStored;

    public IReadOnlyList<SiteRecord> Records => records;

    /// <summary>The sites of the latest session; null before the first.</summary>
    public int[]? Sites { get; private set; }

    private string NextName => $"trees/record-{records.Count + 1}";

    /// <exception cref="InvalidDataException">The state is damaged, or a newer version of Skein wrote it.</exception>
    public async Task LoadAsync()
    {
        if (await store.ReadAsync(SitesName) is { } sites) Sites = Parse<int[]>(SitesName, sites);
        while (await store.ReadAsync(NextName) is { } record) records.Add(Parse<SiteRecord>(NextName, record));
    }

    public void BeginSession(int[] sites)
    {
        Sites = sites;
        areSitesStored = false;
    }

    /// <summary>
    /// Stores the session's sites, before its first sum. A session that a site refuses has revealed nothing, so a restarted coordinator
    /// returns to the sites before it.
    /// </summary>
    public async Task StoreSitesAsync()
    {
        if (areSitesStored) return;
        await store.WriteAsync(SitesName, Serialize(Sites));
        areSitesStored = true;
    }

    public async Task AddAsync(SiteRecord record) =>
        records.Add(Parse<SiteRecord>(NextName, await store.AddAsync(NextName, Serialize(record))));

    /// <summary>Returns the records that follow the first ones, as many as suit one message.</summary>
    public SiteRecord[] After(int known)
    {
        const int MaxBytes = 1 << 20;
        long bytes = 0;
        return [.. records.Skip(known).TakeWhile((record, index) => (bytes += record.Content.Length) <= MaxBytes || index == 0)];
    }

    private static byte[] Serialize<T>(T value) =>
        JsonSerializer.SerializeToUtf8Bytes(new Stored<T>(Format.Name, Format.Version, HashOf(value), value), JsonSerializerOptions.Web);

    private static string HashOf<T>(T value) => CoordinatorStore.HashOf(JsonSerializer.SerializeToUtf8Bytes(value));

    private T Parse<T>(string name, byte[] content)
    {
        string source = $"{name} of the coordinator's state ({store.Folder})";
        Format.Check(source, content);
        try
        {
            Stored<T>? stored = JsonSerializer.Deserialize<Stored<T>>(content, JsonSerializerOptions.Web);
            return stored is not null && stored.Sha256 == HashOf(stored.Value) ? stored.Value : throw new JsonException("wrong checksum");
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"{source} is damaged: restore it, or use an empty state", error);
        }
    }

    private sealed record Stored<T>(string Format, int Version, string Sha256, T Value);
}
