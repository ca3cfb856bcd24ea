using System.Text;
using System.Text.Json;
using Skein.Data.Tables.Writing;
using Skein.Jobs.Launching;

namespace Skein.Jobs.Records.Mapping;

/// <summary>
/// A map's output, on a disk or in a bucket. The <see cref="MappedParts.Unfinished"/> marker is written first and deleted last. The
/// manifest, the receipts and the lock are in a subfolder that readers ignore. Any thread of any rank may write a part.
/// </summary>
internal sealed class MapFolder(string path, string? endpoint)
{
    private const string StateFolder = "_skein", ManifestFile = "map.json", JobFile = "finished-by";

    private static readonly JsonSerializerOptions Json = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        RespectNullableAnnotations = true,
        RespectRequiredConstructorParameters = true,
    };

    private readonly CheckpointStorage parts = CheckpointLocation.Open(path, endpoint);
    private readonly CheckpointStorage state = CheckpointLocation.Open($"{path.TrimEnd('/')}/{StateFolder}", endpoint);

    public string Name => path;

    /// <summary>Holds the new parts of a finished output until all exist, so that a failure leaves the old ones whole.</summary>
    public MapFolder Staging => field ??= new($"{path.TrimEnd('/')}/{StateFolder}/next", endpoint);

    public bool IsFinished() => state.Files("").ContainsKey(ManifestFile) && !parts.Files("").ContainsKey(MappedParts.Unfinished);

    /// <summary>Returns whether the output is finished, and the launched job of that name has finished it.</summary>
    public bool IsFinishedBy(string job)
    {
        byte[] name = Encoding.UTF8.GetBytes(job);
        if (!IsFinished() || !state.Files("").TryGetValue(JobFile, out long length) || length != name.Length) return false;
        return state.ReadAll("", JobFile, length).SequenceEqual(name);
    }

    /// <summary>Returns false if the folder has the marker, or a part of an earlier plan, which would repeat rows.</summary>
    public bool HoldsOnly(MapPart[] planned) => !ListOthers(planned).Any();

    /// <summary>Refuses a folder whose parts the input would include.</summary>
    public void RefuseInside(string input)
    {
        var listing = new FileListing(input);
        string root = $"{listing.Place}/";
        string part = $"{new FileListing(path).Place}/{MappedParts.NameOf(0, 1)}";
        if (!part.StartsWith(root, StringComparison.Ordinal) || !listing.Matches(part[root.Length..])) return;
        throw new InvalidDataException($"the output {path} would become part of the input {input}: choose a folder outside it");
    }

    /// <summary>Refuses a folder that is on each host's own disk. Collective.</summary>
    public void RefuseUnshared(ProcessGroup group)
    {
        var created = new NewFolders((state as FolderStorage)?.Name);
        if (StorageProbe.IsShared(state, [group])) return;
        created.TryPrune();
        throw new InvalidDataException($"the hosts do not share the output {path}: use a folder that all hosts mount, or a bucket");
    }

    /// <summary>Returns the manifest of the stored parts; null if there are none.</summary>
    /// <exception cref="InvalidDataException">The folder holds anything but parts with the wanted columns.</exception>
    public MapManifest? ReadManifest(MapManifest wanted)
    {
        if (File.Exists(path)) throw new InvalidDataException($"the output {path} is a file: name a new or empty folder");
        string[] entries = [.. parts.Files("").Keys.Concat(parts.Folders())
            .Where(static name => name is not (StateFolder or "lost+found" or ['.', ..]))
            .Where(static name => !name.StartsWith(MappedParts.Unfinished, StringComparison.Ordinal))];
        bool hasManifest = state.Files("").TryGetValue(ManifestFile, out long length);
        if (Array.Find(entries, name => !hasManifest || !MappedParts.Includes(name)) is { } other)
        {
            throw new InvalidDataException($"the output {path} already holds {other}: name a new or empty folder");
        }

        if (entries is []) return null;
        MapManifest stored = Read<MapManifest>(ManifestFile, length);
        if (!stored.IsConsistent()) throw Damaged(ManifestFile);
        if (wanted.Columns == stored.Columns) return stored;
        throw RefuseEarlier($"the output type has changed from ({stored.Columns}) to ({wanted.Columns})");
    }

    public InvalidDataException RefuseEarlier(string change) =>
        new($"{path} has parts of an earlier map, but {change}: delete the folder, or choose another");

    /// <summary>Refuses a folder whose manifest is no longer the one that was read before taking the lock.</summary>
    public void RefuseRewritten(MapManifest wanted, MapManifest? stored)
    {
        MapManifest? current = ReadManifest(wanted);
        if (current == stored || JsonSerializer.Serialize(current, Json) == JsonSerializer.Serialize(stored, Json)) return;
        throw new InvalidDataException($"another program has just written {path}: run this one again, or choose another folder");
    }

    /// <summary>Returns the receipts by the names of their parts, unless a part is missing or truncated.</summary>
    public Dictionary<string, PartReceipt> ReadReceipts(MapPart[] planned)
    {
        IReadOnlyDictionary<string, long> written = parts.Files("");
        IReadOnlyDictionary<string, long> confirmed = state.Files("");
        Dictionary<string, PartReceipt> receipts = [];
        foreach (MapPart part in planned)
        {
            if (!written.TryGetValue(part.Name, out long bytes)) continue;
            if (!confirmed.TryGetValue(ReceiptOf(part.Name), out long length)) continue;
            PartReceipt receipt = Read<PartReceipt>(ReceiptOf(part.Name), length);
            if (receipt.Bytes == bytes) receipts[part.Name] = receipt;
        }

        return receipts;
    }

    public IDisposable Lock() => state.TryLock()
        ?? throw new InvalidDataException($"another program is writing {path}: wait for it, or choose another folder");

    /// <summary>Marks the locked folder as unfinished, and deletes all but the kept parts.</summary>
    public void Begin(MapManifest manifest, MapPart[] kept)
    {
        using var marker = new MemoryStream("This table is unfinished: run the program that writes it again.\n"u8.ToArray());
        parts.Write("", MappedParts.Unfinished, marker);
        // A new part may get the name of a stale one, which must be gone before the manifest gives that name other rows.
        DeleteAllBut(kept);
        Write(ManifestFile, manifest);
    }

    /// <summary>Stores a part and its receipt. The action writes a local file atomically.</summary>
    public void WritePart(string name, PartReceipt receipt, Action<string> write)
    {
        using TemporaryDirectory? staging = parts is FolderStorage ? null : new("skein-map-");
        string file = Path.Combine(staging?.FullPath ?? parts.Name, name);
        write(file);
        using FileStream content = File.OpenRead(file);
        receipt.Bytes = content.Length;
        if (staging is not null) parts.Write("", name, content);
        Write(ReceiptOf(name), receipt);
    }

    /// <summary>Replaces a finished part by what the action makes of a local copy, and then its receipt.</summary>
    public void RewritePart(string name, PartReceipt receipt, Action<string, string> convert)
    {
        using var staging = new TemporaryDirectory("skein-map-");
        string copy = Path.Combine(staging.FullPath, name);
        CopyPart(name, receipt.Bytes, copy);
        WritePart(name, receipt, file => convert(copy, file));
    }

    /// <summary>Replaces the parts of the locked folder by those of its <see cref="Staging"/>, and leaves it to be finished.</summary>
    /// <exception cref="IOException">A staged part was deleted during the map.</exception>
    public void TakeStagedParts(MapManifest manifest)
    {
        Dictionary<string, PartReceipt> receipts = Staging.ReadReceipts(manifest.Parts);
        Staging.RequireParts(manifest, receipts.ContainsKey);
        Begin(manifest, kept: []);
        foreach ((string name, PartReceipt receipt) in receipts)
        {
            if (parts is FolderStorage) WritePart(name, receipt, file => File.Move(Path.Combine(Staging.parts.Name, name), file));
            else WritePart(name, receipt, file => Staging.CopyPart(name, receipt.Bytes, file));
        }
    }

    /// <summary>Marks the folder as finished.</summary>
    /// <param name="manifest">Its parts.</param>
    /// <param name="job">The name of the launched job; null without a launcher.</param>
    /// <exception cref="IOException">The folder or a part was deleted during the map.</exception>
    public void Finish(MapManifest manifest, string? job)
    {
        IReadOnlyDictionary<string, long> written = parts.Files("");
        if (!written.ContainsKey(MappedParts.Unfinished))
        {
            throw new IOException($"files of {path} were deleted during the map: delete the folder, and run the program again");
        }

        RequireParts(manifest, written.ContainsKey);

        // A worker of an earlier launch may have outlived its rank 0.
        DeleteAllBut(manifest.Parts);
        // The next run would take staged parts for its own unfinished work.
        foreach (CheckpointStorage staged in (CheckpointStorage[])[Staging.state, Staging.parts])
        {
            staged.Delete("", [.. staged.Files("").Keys]);
        }

        if (job is not null)
        {
            using var name = new MemoryStream(Encoding.UTF8.GetBytes(job));
            state.Write("", JobFile, name);
        }

        parts.Delete("", [MappedParts.Unfinished]);
    }

    private static string ReceiptOf(string part) => $"{MappedParts.StemOf(part)}.json";

    private void RequireParts(MapManifest manifest, Func<string, bool> exists)
    {
        if (Array.Find(manifest.Parts, part => !exists(part.Name)) is not { } lost) return;
        throw new IOException($"{lost.Name} has disappeared from {path} during the map: run the program again");
    }

    private void CopyPart(string name, long bytes, string file)
    {
        using Stream stored = parts.OpenRead("", name, 0, bytes);
        using FileStream local = File.Create(file);
        stored.CopyTo(local);
    }

    private void DeleteAllBut(MapPart[] kept)
    {
        IEnumerable<string> receipts = state.Files("").Keys.Where(static name => name.StartsWith("part-", StringComparison.Ordinal));
        state.Delete("", [.. receipts.Except(kept.Select(static part => ReceiptOf(part.Name)))]);
        parts.Delete("", [.. ListOthers(kept).Where(static name => name != MappedParts.Unfinished)]);
    }

    private IEnumerable<string> ListOthers(MapPart[] planned) =>
        parts.Files("").Keys.Where(MappedParts.Includes).Except(planned.Select(static part => part.Name));

    private InvalidDataException Damaged(string file, Exception? cause = null) =>
        new($"{state.Name}/{file} is damaged: delete {path}, and run the program again", cause);

    private void Write<T>(string file, T value)
    {
        using var content = new MemoryStream(JsonSerializer.SerializeToUtf8Bytes(value, Json));
        state.Write("", file, content);
    }

    private T Read<T>(string file, long length)
    {
        byte[] content = state.ReadAll("", file, length);
        MapManifest.Format.Check($"{state.Name}/{file}", content);
        try
        {
            return JsonSerializer.Deserialize<T>(content, Json) ?? throw new JsonException();
        }
        catch (JsonException error)
        {
            throw Damaged(file, error);
        }
    }
}
