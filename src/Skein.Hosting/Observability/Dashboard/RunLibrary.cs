using System.Diagnostics;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>The runs in some folders, as they come and go. Thread-safe.</summary>
/// <param name="folders">Runs, or folders of runs.</param>
internal sealed class RunLibrary(IReadOnlyList<string> folders)
{
    private const int Depth = 3;

    // Whoever names the root of a disk does not want to wait for all of it.
    private const int MaxFolders = 20_000;
    private static readonly TimeSpan Refreshed = TimeSpan.FromSeconds(1);

    private readonly Lock gate = new();
    private Dictionary<string, RunFolder> runs = [];
    private long refreshedAt;

    /// <summary>The folders that were asked for.</summary>
    public IReadOnlyList<string> Folders => folders;

    /// <summary>The runs that are there now.</summary>
    public IReadOnlyCollection<RunFolder> Runs
    {
        get
        {
            lock (gate)
            {
                if (refreshedAt != 0 && Stopwatch.GetElapsedTime(refreshedAt) < Refreshed) return runs.Values;
                var found = new Dictionary<string, RunFolder>();
                int visited = 0;
                foreach (string folder in folders)
                {
                    string root = Path.TrimEndingDirectorySeparator(Path.GetFullPath(folder));
                    Add(root, root, Depth, found, ref visited);
                }

                runs = found;
                refreshedAt = Stopwatch.GetTimestamp();
                return runs.Values;
            }
        }
    }

    /// <summary>Returns a run.</summary>
    /// <exception cref="KeyNotFoundException">There is none of that name.</exception>
    public RunFolder Find(string? name) =>
        Runs.FirstOrDefault(run => run.Name == name)
            ?? throw new KeyNotFoundException($"the run '{name}' was not found; it may have been moved or deleted");

    private void Add(string root, string folder, int depth, Dictionary<string, RunFolder> found, ref int visited)
    {
        if (++visited > MaxFolders) return;
        try
        {
            bool isRun = RunState.IsRun(folder);
            if (isRun || StudyFiles.IsStudy(folder))
            {
                string name = folder == root ? Path.GetFileName(folder) : Path.GetRelativePath(root, folder);
                // Folders of one name are told apart by where they are.
                if (found.ContainsKey(name)) name = folder;
                bool isKnown = runs.TryGetValue(name, out RunFolder? known) && known.Directory == folder;
                found[name] = isKnown ? known! : new RunFolder(name, folder);
                if (isRun) return;
            }

            if (depth == 0) return;
            foreach (string below in Directory.EnumerateDirectories(folder)) Add(root, below, depth - 1, found, ref visited);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // It is somebody else's, or was deleted meanwhile.
        }
    }
}
