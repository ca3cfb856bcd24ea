using Skein.Collectives.Files;
using Skein.Training.LibTorch;
using Skein.Workloads.Fetching;

namespace Skein.Cli.LibTorch;

/// <summary>Makes LibTorch's package available the first time that a command needs it.</summary>
internal static class LibTorchFetch
{
    /// <summary>Downloads LibTorch if it is missing, for the processes that this one starts. Loads nothing if it is present.</summary>
    /// <exception cref="InvalidOperationException">The download failed; the message gives the cause and the remedy.</exception>
    public static async Task EnsureThereAsync()
    {
        if (NativeLibTorch.Folder is not null) return;
        bool isMissing = NativeLibTorch.Status is { Problem: not null, Directory: null };
        if (isMissing && LibTorchPackage.Name is { } name) await FetchAsync(name);
    }

    /// <summary>Loads LibTorch, after downloading it if it is missing.</summary>
    /// <exception cref="DllNotFoundException">LibTorch cannot be loaded; the message gives the cause and the remedy.</exception>
    /// <exception cref="InvalidOperationException">The download failed; the message gives the cause and the remedy.</exception>
    public static async Task EnsureLoadedAsync()
    {
        await EnsureThereAsync();
        NativeLibTorch.Load();
    }

    private static async Task FetchAsync(string name)
    {
        using var interruption = new Interruption();
        using var lines = new FetchLines();
        try
        {
            string cache = LibTorchPackage.WritableCache;
            string package = Directory.CreateDirectory(Path.Combine(cache, name)).FullName;
            using Turn turn = await Turn.TakeAsync(package, LibTorchRestore.StallTimeout, lines, interruption.Token);
            if (NativeLibTorch.Folder is not null) return;

            // A link to a package that has since been deleted would block both a new link and a download to the same place.
            string relative = Path.Combine(name, LibTorchPackage.Version);
            if (UserCache.Find("packages") is { } own) DeleteLink(Path.Combine(own, relative));

            using var restore = new LibTorchRestore(name);
            if (await restore.LocateAsync(interruption.Token) is { } folder)
            {
                // Other processes then find the package without asking NuGet, whatever their working directory.
                Link(Path.Combine(UserCache.PathOf("packages"), relative), Path.Combine(folder, relative));
            }
            else
            {
                await restore.DownloadAsync(cache, lines, interruption.Token);
            }
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or TimeoutException)
        {
            throw new InvalidOperationException(
                $"LibTorch is not installed, and its package {name} {LibTorchPackage.Version} could not be downloaded: "
                + $"{error.Message.TrimEnd('.')}; after fixing this, run skein doctor --fix", error);
        }
    }

    private static void DeleteLink(string path)
    {
        if (new FileInfo(path).LinkTarget is not null) File.Delete(path);
    }

    private static void Link(string link, string target)
    {
        // What an interrupted download left behind.
        if (Directory.Exists(link)) Directory.Delete(link, recursive: true);
        Directory.CreateDirectory(Path.GetDirectoryName(link)!);
        Directory.CreateSymbolicLink(link, target);
    }
}
