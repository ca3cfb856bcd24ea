using System.Security.Cryptography;
using System.Text;
using System.Text.RegularExpressions;
using Skein.Core.Platform;
using Skein.Hosting.Clusters.Ssh;

namespace Skein.Jobs.RemoteRuns;

/// <summary>
/// The files of a published program, which travel through a run directory. Each is stored under its SHA-256, and so is their list, whose
/// hash identifies the program. A changed program therefore uploads only the changed files, and a running job keeps its version.
/// </summary>
internal sealed partial class ProgramFolder
{
    public const string StoredFolder = "program";

    private readonly IReadOnlyList<CopiedFile> files;
    private readonly byte[] listing;

    private ProgramFolder(IReadOnlyList<CopiedFile> files)
    {
        this.files = files;
        listing = Encoding.UTF8.GetBytes(string.Concat(files.Select(static file => $"{file.Hash} {file.Path}\0")));
        Id = Convert.ToHexStringLower(SHA256.HashData(listing));
    }

    public string Id { get; }

    /// <summary>Whether it uses TorchSharp, and was published for another system than Linux.</summary>
    public bool LacksLinuxBinding => Has("TorchSharp.dll") && !Has("libLibTorchSharp.so");

    /// <summary>Returns the index of the word that names the program's file: an assembly after <c>dotnet</c>, or else the first.</summary>
    public static int FindEntry(IReadOnlyList<string> command) => command switch
    {
        [var host, "exec", _, ..] when IsDotnet(host) => 2,
        [var host, _, ..] when IsDotnet(host) => 1,
        _ => 0,
    };

    /// <summary>Returns whether a path names the assembly or the executable of a .NET program on this machine.</summary>
    public static bool IsProgram(string path)
    {
        bool isAssembly = path.EndsWith(".dll", StringComparison.Ordinal);
        // A bare name is a command on the nodes' PATH.
        if (!isAssembly && Path.GetFileName(path) == path) return false;
        return File.Exists(path) && File.Exists($"{(isAssembly ? path[..^4] : path)}.runtimeconfig.json");
    }

    /// <summary>Reads the folder of a program, without the LibTorch for CPUs that the nodes' Skein provides.</summary>
    public static ProgramFolder Read(string program)
    {
        string folder = Path.GetDirectoryName(Path.GetFullPath(program))!;
        // Only Skein loads LibTorch from another folder, and a CUDA build needs its own libraries for the CPU.
        bool canUseOther = File.Exists(Path.Combine(folder, "Skein.Training.dll")) && !Contains(folder, "libtorch_cuda.so");
        return new ProgramFolder(ProgramCopy.Of(folder, path => canUseOther && LibTorchFile().IsMatch(path)).Files);
    }

    /// <summary>Downloads a program into an empty folder, and verifies every file.</summary>
    /// <returns>Whether it needs a LibTorch from elsewhere.</returns>
    /// <exception cref="UsageException">The storage does not have the program.</exception>
    /// <exception cref="InvalidDataException">A stored file is damaged.</exception>
    /// <exception cref="IOException">A request failed.</exception>
    public static bool Download(CheckpointStorage storage, string id, string folder)
    {
        IReadOnlyDictionary<string, long> stored = storage.Files(StoredFolder);
        using var list = new MemoryStream();
        Copy(id, list);
        string[] entries = Encoding.UTF8.GetString(list.ToArray()).Split('\0', StringSplitOptions.RemoveEmptyEntries);
        RunMirror.ForEach(entries, entry =>
        {
            if (entry.Split(' ', 2) is not [var hash, var name] || !RunMirror.IsSafe(name)) throw Damaged(id);
            string path = Path.Combine(folder, name);
            Directory.CreateDirectory(Path.GetDirectoryName(path)!);
            using FileStream file = File.Create(path);
            Copy(hash, file);
            // A bucket keeps no modes, and any file may be an executable.
            SystemFiles.Current.MakeExecutable(path);
        });
        return Contains(folder, "TorchSharp.dll") && !Contains(folder, "libtorch_cpu.so");

        void Copy(string hash, Stream destination)
        {
            if (!stored.TryGetValue(hash, out long length))
            {
                throw new UsageException($"{Name(hash)} of the job's program is missing: run skein submit again, which uploads it");
            }

            using (Stream content = storage.OpenRead(StoredFolder, hash, 0, length)) content.CopyTo(destination);
            destination.Position = 0;
            if (Convert.ToHexStringLower(SHA256.HashData(destination)) != hash) throw Damaged(hash);
        }

        InvalidDataException Damaged(string hash) =>
            new($"{Name(hash)} of the job's program is damaged: delete it, and run skein submit again");

        string Name(string hash) => $"{storage.Name}/{StoredFolder}/{hash}";
    }

    /// <summary>Stores the files that the storage lacks, and then their list.</summary>
    /// <exception cref="IOException">A request failed, or a file has changed since it was read.</exception>
    public void Upload(CheckpointStorage storage, CancellationToken cancellationToken)
    {
        IReadOnlyDictionary<string, long> stored = storage.Files(StoredFolder);
        RunMirror.ForEach(files.ExceptBy(stored.Keys, static file => file.Hash), file =>
        {
            cancellationToken.ThrowIfCancellationRequested();
            using FileStream content = File.OpenRead(file.Source);
            // Other content under this name would never be replaced.
            if (Convert.ToHexStringLower(SHA256.HashData(content)) != file.Hash)
            {
                throw new IOException($"{file.Source} has changed during the submission: submit the job again");
            }

            content.Position = 0;
            storage.Write(StoredFolder, file.Hash, content);
        });
        using var list = new MemoryStream(listing);
        storage.Write(StoredFolder, Id, list);
    }

    private static bool IsDotnet(string host) => Path.GetFileName(host) == "dotnet";

    private static bool Contains(string folder, string name) => Directory.EnumerateFiles(folder, name, SearchOption.AllDirectories).Any();

    // The first four are loaded. A build that was not published also has the others, which are LibTorch's tests and Python binding.
    [GeneratedRegex(@"(^|/)lib(torch|torch_cpu|c10|gomp-\w+|torch_python|torch_global_deps|torchbind_test|jitbackend_test)\.so(\.1)?\z")]
    private static partial Regex LibTorchFile();

    private bool Has(string name) => files.Any(file => Path.GetFileName(file.Path) == name);
}
