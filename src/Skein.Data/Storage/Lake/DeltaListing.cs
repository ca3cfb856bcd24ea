using System.Globalization;
using System.Text.RegularExpressions;
using Skein.Data.Tables;

namespace Skein.Data.Storage.Lake;

/// <summary>The commits and checkpoints that have been listed in a table's <c>_delta_log</c>. Not thread-safe.</summary>
/// <remarks>
/// A file system cannot start a listing at a name, so a local log is always listed whole. A store that cannot either, such as Azure's with
/// OneLake, is asked for blocks of at least 100 versions by their common digits.
/// </remarks>
internal sealed partial class DeltaListing(string table)
{
    public const string Folder = "_delta_log";

    /// <summary>Versions have at most 18 digits, so that no block overflows.</summary>
    public const long VersionLimit = 1_000_000_000_000_000_000;

    private const int SmallestBlock = 100, Digits = 20;

    // The log of fewer versions fits in one page of Azure's listings, which costs less than the blocks.
    private const int ShortLog = 2_000;

    // An empty block need not be the end: copying a table over an old copy can leave the old pointer and commits, and a gap after them.
    // So the search ends only at this multiple of the newest version that it has found.
    private const int Reach = 1_000;

    private readonly string folder = $"{table}/{Folder}/";
    private readonly ObjectStore? store = ObjectStore.Of(table);
    private readonly Dictionary<string, StoredObject> objects = [];
    private readonly HashSet<long> commits = [];
    private readonly Dictionary<(long Version, string Kind), DeltaCheckpoint> checkpoints = [];

    /// <summary>The oldest version that the listings have asked for.</summary>
    public long Start { get; private set; } = long.MaxValue;

    /// <summary>The log's <c>_last_checkpoint</c> when <see cref="ListRecent"/> began, or null.</summary>
    public DeltaPointer? Pointer { get; private set; }

    /// <summary>The checkpoints, also incomplete ones, from the newest to the oldest.</summary>
    public IEnumerable<DeltaCheckpoint> Checkpoints => checkpoints.Values.OrderByDescending(static checkpoint => checkpoint.Version);

    /// <summary>The newest version; null if there is none.</summary>
    public long? Latest => commits.Concat(Checkpoints.Where(static one => one.IsComplete).Select(static one => one.Version))
        .Max(static version => (long?)version);

    public static string NameCommit(long version) => $"{Pad(version)}.json";

    public bool HasCommit(long version) => commits.Contains(version);

    /// <summary>Lists the log from the checkpoint that <c>_last_checkpoint</c> names, or all of it if there is none.</summary>
    public void ListRecent()
    {
        Pointer = DeltaPointer.Read(this);
        ListFrom(Pointer?.Version ?? 0);
        // That checkpoint may have been deleted, or belong to an earlier table in this place.
        if (!Checkpoints.Any(checkpoint => checkpoint.IsComplete && checkpoint.Version >= Start)) ListFrom(0);
    }

    /// <summary>Extends the listing back to a version.</summary>
    public void ListFrom(long version)
    {
        if (version >= Start) return;
        if (store is null)
        {
            foreach (string path in Directory.EnumerateFiles(folder)) Add(Path.GetFileName(path));
            Start = 0;
        }
        else if (store.TryListAfter(folder, Pad(version)) is { } listed)
        {
            AddAll(listed);
            Start = version;
        }
        else if (version < ShortLog)
        {
            AddAll(store.List($"{folder}0"));
            Start = 0;
        }
        else
        {
            ListBlocks(store, version);
            Start = version;
        }
    }

    /// <summary>Returns a file by its path inside the log's folder; null if it is missing.</summary>
    public DataFile? Find(string name)
    {
        if (store is null) return File.Exists(folder + name) ? new FileListing(folder).Describe(name) : null;
        StoredObject? found = objects.GetValueOrDefault(name) ?? store.Find(folder + name);
        return found is null ? null : new RemoteObject(store, found).ToFile(folder: "");
    }

    private static string Pad(long version) => version.ToString($"D{Digits}", CultureInfo.InvariantCulture);

    private static long ParseNumber(Group digits) => long.Parse(digits.ValueSpan, CultureInfo.InvariantCulture);

    // Blocks grow tenfold at every round number, so each tenfold of versions costs nine requests.
    private void ListBlocks(ObjectStore remote, long version)
    {
        long first = version - (version % SmallestBlock);
        long newest = version;
        long end = Math.Min(Start, VersionLimit);
        while (first < end && first / Reach <= newest)
        {
            string prefix = Pad(first).TrimEnd('0');
            StoredObject[] block = [.. remote.List(folder + prefix)];
            AddAll(block);
            if (block is not []) newest = Math.Max(newest, first);
            first += long.Parse("1".PadRight(1 + Digits - prefix.Length, '0'), CultureInfo.InvariantCulture);
        }
    }

    private void AddAll(IEnumerable<StoredObject> listed)
    {
        foreach (StoredObject found in listed)
        {
            string name = found.Url[folder.Length..];
            objects[name] = found;
            Add(name);
        }
    }

    private void Add(string name)
    {
        if (LogFile().Match(name) is not { Success: true, Groups: var parts }) return;
        long version = ParseNumber(parts["version"]);
        if (!parts["kind"].Success)
        {
            commits.Add(version);
            return;
        }

        (long, string) key = (version, parts["kind"].Value);
        checkpoints.TryAdd(key, new(version, parts["parts"].Success ? ParseNumber(parts["parts"]) : 1));
        checkpoints[key].Names.Add(name);
    }

    [GeneratedRegex(
        @"^00(?<version>[0-9]{18})\.(json|(?<kind>checkpoint)\.parquet|checkpoint\.[0-9]{10}\.(?<kind>(?<parts>[0-9]{10}))\.parquet"
        + @"|checkpoint\.(?<kind>[0-9a-f-]{36})\.(json|parquet))$")]
    private static partial Regex LogFile();
}

/// <summary>The listed files of a checkpoint. A writer may have stopped between its parts.</summary>
internal sealed class DeltaCheckpoint(long version, long parts)
{
    public long Version => version;

    public long Parts => parts;

    public SortedSet<string> Names { get; } = new(StringComparer.Ordinal);

    public bool IsComplete => Names.Count == parts;

    public bool IsJson => Names.Any(static name => name.EndsWith(".json", StringComparison.Ordinal));
}
