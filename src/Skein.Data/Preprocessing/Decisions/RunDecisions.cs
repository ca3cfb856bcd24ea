using System.Collections.Immutable;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Files;

namespace Skein.Data.Preprocessing.Decisions;

/// <summary>An entry of <see cref="RunDecisions"/>. Its properties are a stored format, so renaming one needs a migration.</summary>
internal abstract record Decision
{
    /// <summary>Identifies the rows that the decision was made for. It must never be applied to others.</summary>
    [JsonPropertyOrder(-1)]
    public required string Digest { get; init; }
}

/// <summary>
/// What a run has decided about its data, by name: the content of <c>decisions.json</c>. Code that is about to decide looks here first, so
/// a resumed run keeps its rows and features even if that code has changed. Thread-safe.
/// </summary>
internal sealed class RunDecisions
{
    public const string FileName = "decisions.json";
    public const int LargestFile = 1 << 30;

    private static readonly StoredFormat Format = new("skein-decisions", 1);

    private ImmutableSortedDictionary<string, JsonElement> entries =
        ImmutableSortedDictionary.Create<string, JsonElement>(StringComparer.Ordinal);

    private volatile bool hasChanged;

    public static JsonSerializerOptions Json { get; } = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        NumberHandling = JsonNumberHandling.AllowNamedFloatingPointLiterals,
        RespectNullableAnnotations = true,
        RespectRequiredConstructorParameters = true,
        Converters = { new JsonStringEnumConverter(JsonNamingPolicy.SnakeCaseLower) },
    };

    /// <summary>The options under which the decisions were made, by flag.</summary>
    public IReadOnlyDictionary<string, string> Options { get; set; } = new Dictionary<string, string>();

    /// <summary>Those of the whole job, if these are the decisions of one of its folds; otherwise null.</summary>
    public RunDecisions? OfJob { get; init; }

    public int Count => entries.Count;

    /// <summary>Whether an entry is new since this was last cleared. The writer of the checkpoints clears it.</summary>
    public bool HasChanged { get => hasChanged; set => hasChanged = value; }

    /// <summary>Replaces the options and the entries by those of a file.</summary>
    /// <exception cref="InvalidDataException">The file is damaged, or has a newer format.</exception>
    public void Load(byte[] content, string file)
    {
        Format.Check(file, content);
        try
        {
            Stored stored = JsonSerializer.Deserialize<Stored>(content, Json) ?? throw new JsonException("it is null");
            entries = entries.Clear().AddRange(stored.Entries);
            Options = stored.Options;
            HasChanged = true;
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"{file} is damaged: {error.Message}", error);
        }
    }

    public byte[] ToBytes() => JsonSerializer.SerializeToUtf8Bytes(new Stored(Format.Name, Format.Version, Options, entries), Json);

    public void Clear() => entries = entries.Clear();

    /// <summary>Returns an entry; null if it is absent or cannot be read, so that the caller decides anew.</summary>
    public T? Find<T>(string name)
        where T : Decision
    {
        try
        {
            return entries.TryGetValue(name, out JsonElement entry) ? entry.Deserialize<T>(Json) : null;
        }
        catch (JsonException)
        {
            return null;
        }
    }

    /// <summary>Returns an entry only if it was made for the rows of a digest.</summary>
    public T? Find<T>(string name, string digest)
        where T : Decision => Find<T>(name) is { } found && found.Digest == digest ? found : null;

    /// <summary>Returns the digest of an entry's rows; null without the entry.</summary>
    public string? FindDigest(string name) => Find<AnyDecision>(name)?.Digest;

    public void Set<T>(string name, T decision)
        where T : Decision
    {
        JsonElement entry = JsonSerializer.SerializeToElement(decision, Json);
        ImmutableInterlocked.Update(ref entries, all => all.SetItem(name, entry));
        HasChanged = true;
    }

    /// <summary>Returns the stored roles of this rank's consecutive rows, or else draws and stores them. Collective.</summary>
    /// <param name="name">The entry.</param>
    /// <param name="digest">Identifies the rows of all ranks.</param>
    /// <param name="localRows">The number of this rank's rows.</param>
    /// <param name="ranks">The ranks.</param>
    /// <param name="notices">The list to which the draw adds its findings. Stored roles repeat them.</param>
    /// <param name="draw">Decides the roles. Collective.</param>
    public RowRole[] Assign(string name, string digest, int localRows, ReadingGroup ranks, List<Notice> notices, Func<RowRole[]> draw)
    {
        Draw? stored = Find<Draw>(name, digest);
        // The others lack a draw that only a team has made.
        bool isKnownToAll = !ranks.Concat(stored is null).Contains(true);
        if (isKnownToAll && stored!.Split.Read(localRows, ranks) is { } known)
        {
            notices.AddRange(stored.Notices);
            return known;
        }

        int earlierNotices = notices.Count;
        RowRole[] roles = draw();
        PackedRoles? packed = PackedRoles.Gather(roles, ranks);
        if (packed is not null) Set(name, new Draw(packed, [.. notices.Skip(earlierNotices)]) { Digest = digest });
        return roles;
    }

    private sealed record Stored(
        string Format, int Version, IReadOnlyDictionary<string, string> Options, IReadOnlyDictionary<string, JsonElement> Entries);

    private sealed record AnyDecision : Decision;

    private sealed record Draw(PackedRoles Split, Notice[] Notices) : Decision;
}
