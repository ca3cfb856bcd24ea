namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Builds the <see cref="PrivateFiles"/> of a checked run: the working folder and the folders that the arguments name, each under its full
/// path, so that all relative paths keep their meaning. Small files are copied, nearest first. Everything else is a symbolic link.
/// </summary>
internal sealed class FileMirror
{
    /// <summary>The mirror's name in the folder of its run.</summary>
    public const string FolderName = "files";

    private const long MaxFileBytes = 16 << 20, MaxBytes = 64 << 20;
    private const int MaxEntries = 2000;

    private static readonly EnumerationOptions AllEntries = new() { AttributesToSkip = 0 };

    // The folders that exist in the mirror, and are no links. A parent comes before its children.
    private readonly SortedDictionary<string, FileSystemInfo[]> folders = new(StringComparer.Ordinal);
    private readonly HashSet<string> copies = [];
    private readonly string scratch;
    private long bytes;
    private int entries;

    private FileMirror(string root, string scratch)
    {
        Files = new PrivateFiles(root);
        this.scratch = scratch;
    }

    public PrivateFiles Files { get; private set; }

    /// <summary>Creates a mirror.</summary>
    /// <param name="plan">The run, in whose folder it is created.</param>
    /// <param name="workingFolder">The program's working folder.</param>
    /// <param name="arguments">The program's arguments.</param>
    public static FileMirror Create(CheckPlan plan, string workingFolder, IEnumerable<string> arguments)
    {
        var mirror = new FileMirror(Path.Combine(plan.Folder, FolderName), plan.Scratch);
        string[] named = [.. arguments.Select(argument => FindPath(argument, workingFolder)).OfType<string>()];
        IEnumerable<string> namedFolders = named.Select(static path => Directory.Exists(path) ? path : FindExistingParent(path));
        foreach (string file in named.Where(File.Exists)) mirror.PlanCopy(new FileInfo(file));
        mirror.PlanFolders([workingFolder, .. namedFolders]);
        mirror.PlanFolderOfLinks(Path.TrimEndingDirectorySeparator(Path.GetTempPath()));
        mirror.Write();
        return mirror;
    }

    /// <summary>Returns an argument in which an absolute path leads into the mirror.</summary>
    public string Redirect(string argument)
    {
        string value = ReadValue(argument);
        if (!Path.IsPathFullyQualified(value) || FindPath(value, value) is not { } path) return argument;
        // A link would protect nothing, and reports a length of its own.
        bool isLinked = File.Exists(path) ? !copies.Contains(path) : Directory.Exists(path) && !folders.ContainsKey(path);
        return isLinked ? argument : argument[..^value.Length] + Files.Map(Path.GetFullPath(value));
    }

    // As in --output=PATH.
    private static string ReadValue(string argument) =>
        Path.IsPathFullyQualified(argument) ? argument : argument[(argument.IndexOf('=', StringComparison.Ordinal) + 1)..];

    /// <summary>Returns the full path that an argument may name; null if it names none.</summary>
    private static string? FindPath(string argument, string workingFolder)
    {
        string value = ReadValue(argument);
        if (value.Length == 0 || value.AsSpan().ContainsAny(Path.GetInvalidPathChars())) return null;
        string path = Path.TrimEndingDirectorySeparator(Path.GetFullPath(value, workingFolder));
        bool isDevice = path.Split('/') is ["", "dev" or "proc" or "sys", ..];
        // A word such as /epochs:3 is no path.
        bool isInRoot = !Path.Exists(path) && Path.GetDirectoryName(FindExistingParent(path)) is null;
        return isDevice || isInRoot ? null : path;
    }

    private static string FindExistingParent(string path)
    {
        while (!Directory.Exists(path) && Path.GetDirectoryName(path) is { } parent) path = parent;
        return path;
    }

    // Code and the folders of tools are large, and a program does not write to them.
    private static bool BelongsToTools(FileSystemInfo entry) => entry is DirectoryInfo
        ? entry.Name is ['.', ..] or "bin" or "obj" or "runtimes" or "node_modules"
        : entry.Extension is ".dll" or ".exe" or ".pdb" or ".so" or ".dylib";

    private FileSystemInfo[] List(string folder)
    {
        try
        {
            IEnumerable<FileSystemInfo> all = new DirectoryInfo(folder).EnumerateFileSystemInfos("*", AllEntries);
            return [.. all.Where(entry => entry.FullName != scratch).Take(MaxEntries + 1)];
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The program cannot list it either.
            return [];
        }
    }

    private void PlanFolders(string[] roots)
    {
        Queue<string> pending = new(roots);
        HashSet<string> seen = [];
        while (pending.TryDequeue(out string? folder))
        {
            if (!seen.Add(folder)) continue;
            if (Path.GetDirectoryName(folder) is { } parent) PlanFolderOfLinks(parent);
            FileSystemInfo[] content = List(folder);
            if (content.Length + (roots.Contains(folder) ? 0 : entries) > MaxEntries)
            {
                Files = Files with { Uncopied = Files.Uncopied ?? folder };
                continue;
            }

            entries += content.Length + 1;
            folders[folder] = content;
            foreach (FileSystemInfo entry in content.Where(static entry => !BelongsToTools(entry)))
            {
                if (entry is FileInfo file) PlanCopy(file);
                else pending.Enqueue(entry.FullName);
            }
        }
    }

    /// <summary>Plans a folder and its ancestors, whose other entries are only linked.</summary>
    private void PlanFolderOfLinks(string path)
    {
        for (string? folder = path; folder is not null && !folders.ContainsKey(folder); folder = Path.GetDirectoryName(folder))
        {
            folders[folder] = List(folder);
        }
    }

    private void PlanCopy(FileInfo file)
    {
        if (BelongsToTools(file) || copies.Contains(file.FullName) || ReadLength(file) is not { } length) return;
        if (length > MaxFileBytes || bytes + length > MaxBytes)
        {
            Files = Files with { Uncopied = Files.Uncopied ?? file.FullName };
            return;
        }

        bytes += length;
        copies.Add(file.FullName);
    }

    /// <summary>Returns the length of a file or of a link's target; null if there is none.</summary>
    private static long? ReadLength(FileInfo file)
    {
        try
        {
            return (file.ResolveLinkTarget(returnFinalTarget: true) as FileInfo ?? file).Length;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return null;
        }
    }

    // The links come last, so that nothing is ever created through one.
    private void Write()
    {
        foreach (string folder in folders.Keys) Directory.CreateDirectory(Files.Map(folder));
        foreach (string file in copies.Where(file => folders.ContainsKey(Path.GetDirectoryName(file)!))) Copy(file);
        foreach (FileSystemInfo entry in folders.Values.SelectMany(static content => content))
        {
            if (!Files.LacksLinks && !Path.Exists(Files.Map(entry.FullName))) Link(entry);
        }
    }

    private void Copy(string file)
    {
        string copy = Files.Map(file);
        try
        {
            // A named pipe has no length either, and reading it would take the real run's data.
            if (ReadLength(new FileInfo(file)) == 0) File.WriteAllBytes(copy, []);
            else File.Copy(file, copy);
            // Windows deletes no read-only file.
            File.SetAttributes(copy, FileAttributes.Normal);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            Files = Files with { Uncopied = Files.Uncopied ?? file };
        }
    }

    private void Link(FileSystemInfo entry)
    {
        try
        {
            if (entry is DirectoryInfo) Directory.CreateSymbolicLink(Files.Map(entry.FullName), entry.FullName);
            else File.CreateSymbolicLink(Files.Map(entry.FullName), entry.FullName);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // Windows allows links only in developer mode.
            Files = Files with { LacksLinks = true };
        }
    }
}
