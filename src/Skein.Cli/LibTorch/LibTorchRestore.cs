using System.Diagnostics;
using Skein.Core.Platform;
using Skein.Training.LibTorch;
using Skein.Workloads.Fetching;

namespace Skein.Cli.LibTorch;

/// <summary>Finds or downloads LibTorch's package with a <see cref="PackageRestore"/>.</summary>
/// <param name="name">The package.</param>
internal sealed class LibTorchRestore(string name) : IDisposable
{
    // Approximate sizes, used only to show progress.
    private const long DownloadBytes = 128_000_000;
    private const long UnpackedBytes = 626_000_000;

    private readonly PackageRestore restore = new($"""<PackageDownload Include="{name}" Version="[{LibTorchPackage.Version}]" />""");

    /// <summary>
    /// Returns the global packages folder or fallback folder in which NuGet already has the package, or null. Downloads nothing.
    /// </summary>
    public async Task<string?> LocateAsync(CancellationToken cancellationToken)
    {
        string[] caches = await restore.LocateAsync(cancellationToken);
        return Array.Find(caches, static cache => LibTorchPackage.FindIn(cache) is not null);
    }

    /// <summary>Downloads the package and unpacks it into <paramref name="cache"/>.</summary>
    /// <exception cref="IOException">The restore failed; the message is NuGet's first error.</exception>
    /// <exception cref="TimeoutException">The restore made no progress for <see cref="PackageRestore.StallTimeout"/>.</exception>
    public async Task DownloadAsync(string cache, IProgress<FetchProgress> progress, CancellationToken cancellationToken)
    {
        // Inside the locked folder, so that waiting processes see it grow. A killed process may have left one behind.
        string download = Path.Combine(cache, name, ".download"), content = Path.Combine(cache, name, LibTorchPackage.Version);
        if (Directory.Exists(download)) SystemFiles.Current.DiscardDirectory(download);
        ProcessStartInfo command = restore.Command("--packages", cache);
        command.Environment["NUGET_HTTP_CACHE_PATH"] = download;
        try
        {
            if (await PackageRestore.RunAsync(command, Measure, cancellationToken) is { } error) throw new IOException(error);
            if (LibTorchPackage.FindIn(cache) is null)
            {
                throw new IOException($"NuGet's copy has no native libraries: delete {name} from the package cache and fallback folders");
            }
        }
        finally
        {
            if (Directory.Exists(download)) SystemFiles.Current.DiscardDirectory(download);
        }

        // NuGet reports no progress, so the bytes on disk are counted.
        long Measure()
        {
            long downloaded = SizeOf(download), unpacked = SizeOf(content);
            progress.Report(unpacked == 0
                ? new FetchProgress("LibTorch (first use only)", Math.Min(downloaded, DownloadBytes - 1), DownloadBytes)
                : new FetchProgress("LibTorch (unpacking)", Math.Min(unpacked, UnpackedBytes - 1), UnpackedBytes));
            return downloaded + unpacked;
        }
    }

    public void Dispose() => restore.Dispose();

    private static long SizeOf(string folder)
    {
        try
        {
            return Directory.Exists(folder)
                ? new DirectoryInfo(folder).EnumerateFiles("*", SearchOption.AllDirectories).Sum(static file => file.Length)
                : 0;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // NuGet moved a file during the enumeration.
            return 0;
        }
    }
}
