using Skein.Hosting.Launching;
using Skein.Training.LibTorch;
using Skein.Workloads.Fetching;

namespace Skein.Cli.LibTorch;

/// <summary>Makes LibTorch's package available the first time that a command needs it.</summary>
internal static class LibTorchFetch
{
    /// <summary>Downloads LibTorch if it is missing, for the processes that this one starts. Loads nothing if it is present.</summary>
    /// <exception cref="UsageException"><c>SKEIN_LIBTORCH</c> names a folder without LibTorch.</exception>
    /// <exception cref="InvalidOperationException">The download failed; the message gives the cause and the remedy.</exception>
    public static async Task EnsureThereAsync()
    {
        if (NativeLibTorch.Folder is not null) return;
        if (NativeLibTorch.GivenFolder is not null) throw new UsageException(NativeLibTorch.Status.Problem!);
        await FetchAsync(LibTorchPackage.Name ?? throw new InvalidOperationException(LibTorchPackage.Remedy));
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
            using Turn turn = await Turn.TakeAsync(package, PackageRestore.StallTimeout, lines, interruption.Token);
            if (NativeLibTorch.Folder is not null) return;

            // The package may be a link into Skein's cache. A link whose target was deleted would block the download.
            var link = new FileInfo(Path.Combine(package, LibTorchPackage.Version));
            if (link.LinkTarget is not null) link.Delete();

            using var restore = new LibTorchRestore(name);
            if (await restore.LocateAsync(interruption.Token) is { } folder) LibTorchPackage.Remember(folder);
            else await restore.DownloadAsync(cache, lines, interruption.Token);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or TimeoutException)
        {
            throw new InvalidOperationException(
                $"LibTorch is not installed, and its package {name} {LibTorchPackage.Version} could not be downloaded: "
                + $"{error.Message.TrimEnd('.')}; after fixing this, run skein doctor --fix", error);
        }
    }
}
