using System.Formats.Tar;

namespace Skein.Hosting.Clusters.Ssh;

/// <summary>The files that a job needs on every host, and the job with its paths pointing to their copies.</summary>
internal sealed class Deployment
{
    // Marks a word as a path in the host's cache. No argument can contain it.
    private const char Cached = '\0';

    private static readonly string[] SystemFolders = ["/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/"];

    private readonly Dictionary<string, ProgramCopy> copies = [];
    private readonly Lazy<ProgramCopy>? libTorch;

    /// <param name="job">The job with this machine's paths.</param>
    /// <param name="libTorchPackage">LibTorch's folder in a NuGet package cache, or null.</param>
    /// <param name="dataset">See <see cref="SshBackend.Dataset"/>.</param>
    public Deployment(ClusterJob job, string? libTorchPackage, (string File, string Folder)? dataset = null)
    {
        // The hosts run a copy of this machine's program, with its native libraries.
        if (HostSystem.Refusal("submitting over SSH", "submit from a Linux machine, or run skein launch on each host") is { } refusal)
        {
            throw ClusterException.BadRequest(refusal);
        }

        string[] launcher = Relocate(job.Launcher);
        // A checkout's ./skein script would not work on a host, so any way of starting the tool stands for the launcher.
        IReadOnlyList<string>? own = NodeCommand.SkeinArgumentsOf(job);
        string[] program = own is not null && copies.Count > 0 ? ["skein", .. own] : Relocate([job.Program, .. job.Arguments]);
        for (int i = 1; own is not null && i < program.Length - 1; i++)
        {
            if (program[i] == "--workloads" && File.Exists(program[i + 1])) program[i + 1] = Copy(program[i + 1], withFolder: true);
        }

        Job = job with { Launcher = launcher, Program = program[0], Arguments = program[1..] };
        if (dataset is { } data) copies[data.File] = ProgramCopy.Of(data.File) with { Target = data.Folder };
        bool needsLibTorch = own is not null || copies.Values.Any(copy =>
            program.Any(word => word.StartsWith($"{Cached}{copy.Target}/", StringComparison.Ordinal))
            && Has(copy, "TorchSharp.dll") && !Has(copy, "libtorch_cpu.so"));
        if (!needsLibTorch || libTorchPackage is null) return;
        LibTorch = string.Join('/', Path.TrimEndingDirectorySeparator(libTorchPackage).Split('/')[^2..]);
        // Hashed only if a host lacks it. The metadata file marks the package as complete.
        libTorch = new(() => new ProgramCopy(libTorchPackage, $"packages/{LibTorch}",
        [
            .. Directory.EnumerateFiles(Path.Combine(libTorchPackage, "runtimes"), "*", SearchOption.AllDirectories)
                .Select(path => Path.GetRelativePath(libTorchPackage, path)).Append(".nupkg.metadata")
                .Select(path => ProgramCopy.Read(libTorchPackage, path)),
        ]));

        static bool Has(ProgramCopy copy, string name) => copy.Files.Any(file => Path.GetFileName(file.Path) == name);
    }

    /// <summary>The job, whose words are written into scripts by <see cref="Quote"/>.</summary>
    public ClusterJob Job { get; }

    public IReadOnlyCollection<ProgramCopy> Programs => copies.Values;

    /// <summary>LibTorch's package as <c>NAME/VERSION</c>; null if it is not to be copied.</summary>
    public string? LibTorch { get; }

    /// <summary>The commands that hosts must have already.</summary>
    public IEnumerable<string> Commands => new[] { Job.Launcher[0], Job.Program == "skein" ? Job.Launcher[0] : Job.Program }
        .Where(static word => !word.Contains('/')).Distinct();

    public static string Quote(string word) => word is [Cached, .. var path] ? $"\"$cache\"/{Bash.Quote(path)}" : Bash.Quote(word);

    /// <summary>Sends a host the files that it lacks, and builds the copies. A copy appears atomically.</summary>
    /// <param name="client">The host.</param>
    /// <param name="missing">The targets that the host does not have.</param>
    /// <param name="progress">Receives a line if files are sent.</param>
    /// <param name="cancellationToken">Closes the connection; the host then discards what it has received.</param>
    public async Task CopyAsync(
        SshClient client, IReadOnlyList<string> missing, Action<string> progress, CancellationToken cancellationToken)
    {
        List<ProgramCopy> needed = [.. copies.Values.Where(copy => missing.Contains(copy.Target)).DistinctBy(static copy => copy.Target)];
        if (missing.Contains($"packages/{LibTorch}")) needed.Add(libTorch!.Value);
        if (needed.Count == 0) return;
        List<string> present = await client.RunAsync(SshScripts.ListFiles, SshClient.Timeout, cancellationToken).ConfigureAwait(false);
        CopiedFile[] files = [.. needed.SelectMany(static copy => copy.Files).ExceptBy(present, static file => file.Hash)];
        string count = Plural.Count(files.Length, "file");
        double megabytes = files.Sum(static file => new FileInfo(file.Source).Length) / 1e6;
        if (files.Length > 0) progress($"copying {count} ({megabytes:0.#} MB) to {client.Host.Destination}");

        string script = SshScripts.Unpack(needed, hasArchive: files.Length > 0);
        using ClientProcess process = await client.StartAsync(script, cancellationToken).ConfigureAwait(false);
        try
        {
            await SendAsync(files, process.Input, cancellationToken).ConfigureAwait(false);
        }
        catch (IOException) when (files.All(static file => File.Exists(file.Source)))
        {
            // The host has stopped reading, and its error message says why.
        }

        process.CloseInput();
        await client.CheckExitAsync(process, cancellationToken).ConfigureAwait(false);
    }

    private static async Task SendAsync(CopiedFile[] files, Stream destination, CancellationToken cancellationToken)
    {
        await using var archive = new TarWriter(destination, TarEntryFormat.Gnu, leaveOpen: true);
        foreach (CopiedFile file in files)
        {
            await using FileStream content = File.OpenRead(file.Source);
            const UnixFileMode ReadAndExecute = UnixFileMode.UserRead | UnixFileMode.UserExecute;
            var entry = new GnuTarEntry(TarEntryType.RegularFile, file.Hash) { DataStream = content, Mode = ReadAndExecute };
            await archive.WriteEntryAsync(entry, cancellationToken).ConfigureAwait(false);
        }
    }

    // Bare names and system programs are the hosts' own, as is any path that does not exist here.
    private string[] Relocate(IReadOnlyList<string> command)
    {
        string[] words = [.. command];
        if (Path.GetFileName(words[0]) == "dotnet")
        {
            words[0] = "dotnet";
            int at = words is [_, "exec", ..] ? 2 : 1;
            if (at < words.Length && words[at].EndsWith(".dll", StringComparison.Ordinal) && File.Exists(words[at]))
            {
                words[at] = Copy(words[at], withFolder: true);
            }
        }
        else if (words[0].Contains('/') && File.Exists(words[0])
            && !SystemFolders.Any(folder => Path.GetFullPath(words[0]).StartsWith(folder, StringComparison.Ordinal)))
        {
            words[0] = Copy(words[0], withFolder: File.Exists($"{words[0]}.runtimeconfig.json"));
        }

        return words;
    }

    private string Copy(string file, bool withFolder)
    {
        string path = Path.GetFullPath(file);
        string source = withFolder ? Path.GetDirectoryName(path)! : path;
        if (!copies.TryGetValue(source, out ProgramCopy? copy)) copies[source] = copy = ProgramCopy.Of(source);
        return $"{Cached}{copy.Target}/{Path.GetFileName(path)}";
    }
}
