using System.ComponentModel;
using System.Diagnostics;
using System.Text.Json;
using Skein.Collectives.Files;
using Skein.Core.Platform;
using Skein.Training.LibTorch;
using Skein.Workloads;

namespace Skein.Cli.LibTorch;

/// <summary>
/// Runs <c>dotnet restore</c> on a temporary project that needs only LibTorch's package, so that the user's NuGet configuration applies:
/// sources, proxies, credentials and fallback folders.
/// </summary>
internal sealed class LibTorchRestore : IDisposable
{
    /// <summary>How long a restore may go without progress.</summary>
    public static readonly TimeSpan StallTimeout = TimeSpan.FromMinutes(3);

    // Approximate sizes, used only to show progress.
    private const long DownloadBytes = 128_000_000;
    private const long UnpackedBytes = 626_000_000;

    private static readonly TimeSpan Poll = TimeSpan.FromMilliseconds(250);

    private readonly string work = Directory.CreateTempSubdirectory("skein-libtorch-").FullName;
    private readonly string name;

    public LibTorchRestore(string name)
    {
        this.name = name;
        File.WriteAllText(Project, $"""
            <Project Sdk="Microsoft.NET.Sdk">
              <PropertyGroup><TargetFramework>net10.0</TargetFramework><NuGetAudit>false</NuGetAudit></PropertyGroup>
              <ItemGroup><PackageDownload Include="{name}" Version="[{LibTorchPackage.Version}]" /></ItemGroup>
            </Project>
            """);
    }

    private string Project => Path.Combine(work, "libtorch.csproj");

    /// <summary>
    /// Returns the global packages folder or fallback folder in which NuGet already has the package, or null. Downloads nothing.
    /// </summary>
    public async Task<string?> LocateAsync(CancellationToken cancellationToken)
    {
        string empty = Directory.CreateDirectory(Path.Combine(work, "empty")).FullName;
        if (await RunAsync(Command("--source", empty), static () => 0, cancellationToken) is not null) return null;
        byte[] assets = await File.ReadAllBytesAsync(Path.Combine(work, "obj", "project.assets.json"), cancellationToken);
        using JsonDocument document = JsonDocument.Parse(assets);
        return document.RootElement.GetProperty("packageFolders").EnumerateObject()
            .Select(static folder => folder.Name)
            .FirstOrDefault(static folder => LibTorchPackage.FindIn(folder) is not null);
    }

    /// <summary>Downloads the package and unpacks it into <paramref name="cache"/>.</summary>
    /// <exception cref="IOException">The restore failed; the message is NuGet's first error.</exception>
    /// <exception cref="TimeoutException">The restore made no progress for <see cref="StallTimeout"/>.</exception>
    public async Task DownloadAsync(string cache, IProgress<FetchProgress> progress, CancellationToken cancellationToken)
    {
        // Inside the locked folder, so that waiting processes see it grow. A killed process may have left one behind.
        string download = Path.Combine(cache, name, ".download"), content = Path.Combine(cache, name, LibTorchPackage.Version);
        if (Directory.Exists(download)) SystemFiles.Current.DiscardDirectory(download);
        ProcessStartInfo command = Command("--packages", cache);
        command.Environment["NUGET_HTTP_CACHE_PATH"] = download;
        try
        {
            if (await RunAsync(command, Measure, cancellationToken) is { } error) throw new IOException(error);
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

    public void Dispose() => SystemFiles.Current.DiscardDirectory(work);

    private ProcessStartInfo Command(string option, string value)
    {
        var command = new ProcessStartInfo("dotnet")
        {
            ArgumentList =
            {
                "restore", Project, option, value, "-v", "minimal", "-nodeReuse:false",
                // Without these, files in the parents of the temporary folder would configure the restore.
                $"-p:RestoreRootConfigDirectory={Escape(Directory.GetCurrentDirectory())}",
                "-p:ImportDirectoryBuildProps=false", "-p:ImportDirectoryBuildTargets=false", "-p:ImportDirectoryPackagesProps=false",
            },
            Environment =
            {
                ["NUGET_SCRATCH"] = Path.Combine(work, "scratch"),
                ["DOTNET_CLI_TELEMETRY_OPTOUT"] = "1",
                ["DOTNET_CLI_UI_LANGUAGE"] = "en",
                ["DOTNET_NOLOGO"] = "1",
                ["DOTNET_GENERATE_ASPNET_CERTIFICATE"] = "false",
            },
            WorkingDirectory = work,
            RedirectStandardOutput = true,
            RedirectStandardError = true,
        };

        // dotnet needs a writable home. NuGet reads the user's configuration from the same place, so only an unusable one is replaced.
        string home = Environment.GetEnvironmentVariable("DOTNET_CLI_HOME") is { Length: > 0 } given
            ? given
            : Environment.GetFolderPath(Environment.SpecialFolder.UserProfile);
        if (home.Length == 0 || !UserCache.CanWrite(home)) command.Environment["DOTNET_CLI_HOME"] = work;
        return command;

        // MSBuild splits a property's value at commas and semicolons.
        static string Escape(string path) => path.Replace("%", "%25").Replace(",", "%2C").Replace(";", "%3B");
    }

    /// <summary>Runs a restore for as long as <paramref name="measure"/> changes. Returns its first error, or null on success.</summary>
    private static async Task<string?> RunAsync(ProcessStartInfo command, Func<long> measure, CancellationToken cancellationToken)
    {
        using Process restore = Start(command);
        Task<string[]> output = Task.WhenAll(
            restore.StandardOutput.ReadToEndAsync(CancellationToken.None), restore.StandardError.ReadToEndAsync(CancellationToken.None));
        var stall = Stopwatch.StartNew();
        long last = -1;
        while (!restore.HasExited)
        {
            long bytes = measure();
            if (bytes != last) stall.Restart();
            last = bytes;
            if (cancellationToken.IsCancellationRequested || stall.Elapsed > StallTimeout) restore.Kill(entireProcessTree: true);
            await Task.WhenAny(restore.WaitForExitAsync(CancellationToken.None), Task.Delay(Poll, CancellationToken.None));
        }

        cancellationToken.ThrowIfCancellationRequested();
        if (restore.ExitCode == 0) return null;
        return stall.Elapsed > StallTimeout
            ? throw new TimeoutException($"dotnet restore made no progress for {StallTimeout.TotalMinutes:0} minutes")
            : FirstError(string.Concat(await output)) ?? $"dotnet restore exited with code {restore.ExitCode}";
    }

    private static Process Start(ProcessStartInfo command)
    {
        try
        {
            return Process.Start(command)!;
        }
        catch (Win32Exception error)
        {
            throw new IOException("the .NET SDK's dotnet command is not on PATH", error);
        }
    }

    // As in: /tmp/…/libtorch.csproj : error NU1301: Unable to load the service index for source … [/tmp/…/libtorch.csproj]
    private static string? FirstError(string output)
    {
        const string Marker = "error ";
        if (output.Split('\n').FirstOrDefault(static line => line.Contains(Marker, StringComparison.Ordinal)) is not { } line) return null;
        int start = line.IndexOf(Marker, StringComparison.Ordinal) + Marker.Length, end = line.LastIndexOf(" [", StringComparison.Ordinal);
        return line[start..(end > start ? end : line.Length)].Trim();
    }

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
