namespace Skein.Jobs.Launching;

/// <summary>The folders that did not exist when a job started, so that a refused job can remove them again.</summary>
internal sealed class NewFolders
{
    private readonly HashSet<string> missing = [];

    /// <summary>Notes which of the folders, and of their parents, are missing. Null entries are ignored.</summary>
    public NewFolders(params ReadOnlySpan<string?> folders)
    {
        foreach (string? folder in folders) AddIfMissing(folder);
    }

    /// <summary>Returns whether a file is only a lock or a format marker.</summary>
    public static bool IsMarker(string path) => Path.GetFileName(path) is RunFiles.Lock or StoredFormat.MarkerName;

    /// <summary>Notes a folder that the job has just created.</summary>
    public void Add(string folder) => missing.Add(folder);

    public void AddIfMissing(string? folder)
    {
        folder = folder is null ? null : Path.TrimEndingDirectorySeparator(Path.GetFullPath(folder));
        while (folder is not null && !Path.Exists(folder) && missing.Add(folder)) folder = Path.GetDirectoryName(folder);
    }

    /// <summary>Deletes the folders that hold nothing but locks and format markers. Other processes may be doing the same.</summary>
    public void TryPrune()
    {
        foreach (string folder in missing.Where(Directory.Exists).OrderByDescending(static path => path.Length))
        {
            try
            {
                string[] entries = Directory.GetFileSystemEntries(folder);
                if (!entries.All(static path => IsMarker(path) || path.EndsWith("lock", StringComparison.Ordinal))) continue;
                foreach (string path in entries) File.Delete(path);
                Directory.Delete(folder);
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException)
            {
                // The refusal is the error to report.
            }
        }
    }
}
