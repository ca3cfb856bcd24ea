using System.Text.Json;
using Skein.Data.Tables;

namespace Skein.Data.Storage.Lake;

/// <summary>Rebuilds a table's versions from checkpoints and commits, as Delta Lake's PROTOCOL.md describes. Not thread-safe.</summary>
internal sealed class DeltaLog
{
    // Writers add a checkpoint every 10 or 100 versions.
    private const int CheckpointDistance = 100;

    private readonly string table;
    private readonly DeltaListing listing;

    private DeltaLog(string table, DeltaListing listing, long latest)
    {
        this.table = table;
        this.listing = listing;
        Latest = latest;
    }

    public long Latest { get; }

    /// <summary>Lists the recent part of a table's log.</summary>
    /// <exception cref="InvalidDataException">The log has no version.</exception>
    public static DeltaLog Open(string table)
    {
        var listing = new DeltaListing(table);
        listing.ListRecent();
        long latest = listing.Latest ?? throw new InvalidDataException(
            $"the Delta Lake table {table} has no commit in {DeltaListing.Folder}: copy or write the table again");
        return new(table, listing, latest);
    }

    /// <summary>Replays the commits after the newest intact checkpoint of a version, and notes a damaged one.</summary>
    /// <exception cref="InvalidDataException">A file that nothing can replace is missing or damaged.</exception>
    public DeltaState Replay(long version, List<Notice> notices) => Replay(version, FindCheckpoints(version), LoadChecked, notices);

    private static string Needs(string name) => $"needs {DeltaListing.Folder}/{name}, which is missing";

    private DeltaState Replay(
        long version, IEnumerable<DeltaCheckpoint> checkpoints, Func<DeltaCheckpoint, DeltaState> load, List<Notice> notices)
    {
        string? damage = null;
        DeltaState? state = null;
        long saved = -1;
        foreach (DeltaCheckpoint checkpoint in checkpoints)
        {
            // Older checkpoints need the same commits.
            if (FindMissingCommit(checkpoint.Version, version) is not null) break;
            try
            {
                state = load(checkpoint);
                saved = checkpoint.Version;
                break;
            }
            catch (InvalidDataException error)
            {
                damage ??= error.Message;
            }
        }

        if (FindMissingCommit(saved, version) is { } missing)
        {
            throw new InvalidDataException(
                $"version {version} of the Delta Lake table {table} {Needs(missing)}{(damage is null ? "" : $", since {damage}")}: "
                + "restore the log");
        }

        state ??= new(table);
        ApplyCommits(state, saved, version);
        if (damage is not null)
        {
            string source = saved < 0 ? "all its commits" : $"the checkpoint of version {saved} and the later commits";
            notices.Add(NoticeCode.UnusedFile, $"{damage}, so the Delta Lake table {table} is read from {source}");
        }

        return state;
    }

    /// <summary>Returns the checkpoints up to a version, newest first. Older parts of the log are listed on demand.</summary>
    private IEnumerable<DeltaCheckpoint> FindCheckpoints(long version)
    {
        HashSet<DeltaCheckpoint> seen = [];
        long[] starts = [listing.Start, Math.Max(0, version - (2 * CheckpointDistance)), 0];
        foreach (long start in starts)
        {
            listing.ListFrom(start);
            foreach (DeltaCheckpoint checkpoint in listing.Checkpoints.Where(one => one.Version <= version).Where(seen.Add))
            {
                yield return checkpoint;
            }
        }
    }

    /// <summary>Returns the name of the newest commit that is missing between two versions, or null.</summary>
    private string? FindMissingCommit(long after, long last)
    {
        for (long version = last; version > after; version--)
        {
            if (!listing.HasCommit(version)) return DeltaListing.NameCommit(version);
        }

        return null;
    }

    // Unlike Parquet, JSON that is cut at the end of a line is still valid.
    private DeltaState LoadChecked(DeltaCheckpoint checkpoint)
    {
        DeltaState state = Load(checkpoint);
        long? expected = checkpoint.IsJson ? CountFiles(checkpoint.Version) : null;
        if (state.Files.Count < expected)
        {
            throw new InvalidDataException(
                $"the checkpoint of version {checkpoint.Version} lists only {state.Files.Count} of its {expected} files");
        }

        return state;
    }

    /// <summary>Counts a version's live files without its own checkpoint; null if nothing else in the log can tell.</summary>
    private long? CountFiles(long version)
    {
        if (listing.Pointer is { Files: { } files } pointer && pointer.Version == version) return files;
        try
        {
            return Replay(version, FindCheckpoints(version - 1), Load, notices: []).Files.Count;
        }
        catch (InvalidDataException)
        {
            return null;
        }
    }

    /// <exception cref="InvalidDataException">The checkpoint is damaged. The message is a clause without a remedy.</exception>
    private DeltaState Load(DeltaCheckpoint checkpoint)
    {
        string subject = $"the checkpoint of version {checkpoint.Version}";
        if (!checkpoint.IsComplete)
        {
            throw new InvalidDataException($"{subject} has {checkpoint.Names.Count} of its {checkpoint.Parts} parts");
        }

        var state = new DeltaState(table);
        List<string> sidecars = [];
        ApplyAll(checkpoint.Names, subject, (kind, action) =>
        {
            // A V2 checkpoint may list its files in sidecars, which are always in this folder.
            if (kind == "sidecar") sidecars.Add($"_sidecars/{Path.GetFileName(Uri.UnescapeDataString(action.RequireText("path")))}");
            else state.Apply(kind, action);
        });
        ApplyAll(sidecars, subject, state.Apply);
        if (!state.IsComplete) throw new InvalidDataException($"{subject} lacks its 'protocol' or 'metaData'");
        return state;
    }

    private void ApplyCommits(DeltaState state, long after, long last)
    {
        IEnumerable<string> names = Enumerable.Range(1, (int)(last - after)).Select(step => DeltaListing.NameCommit(after + step));
        try
        {
            ApplyAll(names, $"version {last} of the Delta Lake table {table}", state.Apply);
        }
        catch (InvalidDataException error)
        {
            throw new InvalidDataException($"{error.Message}: restore it", error);
        }
    }

    private void ApplyAll(IEnumerable<string> names, string subject, Action<string, JsonElement> apply)
    {
        DataFile[] files = [.. names.Select(name => listing.Find(name) ?? throw new InvalidDataException($"{subject} {Needs(name)}"))];
        foreach (DataFile file in files.DownloadAhead()) DeltaActions.Read(file, apply);
    }
}
