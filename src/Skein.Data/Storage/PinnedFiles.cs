using System.Collections.Concurrent;
using Skein.Core.Files;

namespace Skein.Data.Storage;

/// <summary>
/// Keeps a job on the files that it began with, while others arrive in its folders. Each folder or pattern is listed once. Thread-safe.
/// </summary>
internal sealed class PinnedFiles
{
    private static readonly AsyncLocal<PinnedFiles?> OfJob = new();

    private readonly ConcurrentDictionary<string, string[]> listed = [];

    // Null until the job prepares its data, so that all ranks list at the same moment.
    private volatile Dictionary<string, string[]>? expected;

    /// <summary>The pins of the running job; null outside one.</summary>
    public static PinnedFiles? Current => OfJob.Value;

    /// <summary>Whether nothing has been listed. A single file needs no listing.</summary>
    public bool IsEmpty => listed.IsEmpty;

    /// <summary>Whether the job has stored these listings beside its checkpoints.</summary>
    public bool IsRecorded { get; set; }

    /// <summary>Each rank's <see cref="Export"/>, if the hosts have different files; otherwise null.</summary>
    public Dictionary<string, string[]>[]? OfAllRanks { get; set; }

    /// <summary>Starts a job in the calling async method.</summary>
    public static void BeginJob() => OfJob.Value = new();

    /// <summary>Returns the names in a folder or pattern as the job first found them.</summary>
    /// <param name="reader">The kind of data, since each hides other files.</param>
    /// <param name="path">The folder or pattern.</param>
    /// <param name="list">Returns the names that are there now.</param>
    public static string[] List(string reader, string path, Func<string[]> list) =>
        Current is { expected: not null } pins ? pins.listed.GetOrAdd($"{reader} {path}", key => pins.Choose(key, path, list())) : list();

    /// <summary>Returns whether the job that this process joins or resumes has pinned a folder or pattern.</summary>
    public static bool HasPinned(string reader, string path) => Current?.FindExpected($"{reader} {path}") is not null;

    /// <summary>Begins to pin listings.</summary>
    /// <param name="earlier">The result of <see cref="Export"/> in the job that this process joins or resumes; or null.</param>
    public void Start(Dictionary<string, string[]>? earlier) => expected = earlier ?? [];

    /// <summary>Returns the listings so far.</summary>
    public Dictionary<string, string[]> Export() => new(listed);

    /// <summary>Returns the listings under their absolute paths too, by which a <c>job.json</c> names them.</summary>
    public Dictionary<string, string[]> ExportForStorage()
    {
        Dictionary<string, string[]> listings = Export();
        foreach ((string key, string[] names) in listed) listings[MakeAbsolute(key)] = names;
        return listings;
    }

    private static string MakeAbsolute(string key)
    {
        string[] parts = key.Split(' ', 2);
        bool isLocal = parts[1].Length > 0 && LocalPath.SchemeOf(parts[1]) is null;
        return isLocal ? $"{parts[0]} {Path.TrimEndingDirectorySeparator(Path.GetFullPath(parts[1]))}" : key;
    }

    private string[]? FindExpected(string key) => expected?.GetValueOrDefault(key) ?? expected?.GetValueOrDefault(MakeAbsolute(key));

    private string[] Choose(string key, string path, string[] present)
    {
        // If some are gone, the comparison with the other hosts or with the checkpoint says how the data differs.
        if (FindExpected(key) is not { } names || names.Except(present).Any()) return present;
        if (present.Length > names.Length)
        {
            NoticeLog.Raise(NoticeCode.UnusedFile,
                $"this run stays with the {Plural.Count(names.Length, "file")} that it began with in {path}; a new run would also read "
                + $"later ones, such as {present.Except(names).First()}");
        }

        return names;
    }
}
