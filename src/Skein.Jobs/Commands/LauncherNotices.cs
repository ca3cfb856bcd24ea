using System.Text.Json;

namespace Skein.Jobs.Commands;

/// <summary>
/// Passes the launching process's notices to rank 0, which writes the result. It uses a temporary file, because some notices, such as a
/// lost worker, arise after the workers have started.
/// </summary>
internal sealed class LauncherNotices : IDisposable
{
    public const string Variable = "SKEIN_NOTICES_FILE";

    private readonly NoticeLog log = NoticeLog.Current!;

    public LauncherNotices()
    {
        log.Added = Append;
        Array.ForEach(NoticeLog.All, Append);
    }

    // Created with the first notice, so most jobs have no file.
    public string FilePath { get; } = Path.Combine(Path.GetTempPath(), $"skein-notices-{Guid.NewGuid():N}.jsonl");

    /// <summary>Returns the notices of the process that launched this one.</summary>
    public static Notice[] Read()
    {
        if (Environment.GetEnvironmentVariable(Variable) is not { } path || !File.Exists(path)) return [];
        using var reader = new StreamReader(File.Open(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite));
        // The last line is empty, or still being written.
        return [.. reader.ReadToEnd().Split('\n').SkipLast(1).Select(static line => JsonSerializer.Deserialize<Notice>(line)!)];
    }

    public void Dispose()
    {
        log.Added = null;
        if (File.Exists(FilePath)) File.Delete(FilePath);
    }

    private void Append(Notice notice)
    {
        try
        {
            if (!File.Exists(FilePath)) DurableFile.Write(FilePath, static _ => { }, ownerOnly: true);
            File.AppendAllText(FilePath, JsonSerializer.Serialize(notice) + "\n");
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            Messages.Report($"the result may lack the notice {notice.Code}, because {FilePath} cannot be written: {error.Message}");
        }
    }
}
