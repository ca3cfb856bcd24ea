using System.ComponentModel;
using System.Diagnostics;
using System.Text.Json;
using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Workloads.Fetching;

/// <summary>
/// Runs <c>dotnet restore</c> on a temporary project that needs only one package, so that the user's NuGet configuration applies:
/// sources, proxies, credentials and fallback folders.
/// </summary>
internal sealed class PackageRestore : IDisposable
{
    /// <summary>How long a restore may go without progress.</summary>
    public static readonly TimeSpan StallTimeout = TimeSpan.FromMinutes(3);

    private static readonly TimeSpan Poll = TimeSpan.FromMilliseconds(250);

    private readonly string work = Directory.CreateTempSubdirectory("skein-restore-").FullName;

    /// <param name="item">The project's XML element that names the package.</param>
    public PackageRestore(string item) => File.WriteAllText(Project, $"""
        <Project Sdk="Microsoft.NET.Sdk">
          <PropertyGroup><TargetFramework>net11.0</TargetFramework><NuGetAudit>false</NuGetAudit></PropertyGroup>
          <ItemGroup>{item}</ItemGroup>
        </Project>
        """);

    private string Project => Path.Combine(work, "restore.csproj");

    /// <summary>Returns NuGet's package folders if one of them already has the package, and otherwise none. Downloads nothing.</summary>
    public async Task<string[]> LocateAsync(CancellationToken cancellationToken)
    {
        string empty = Directory.CreateDirectory(Path.Combine(work, "empty")).FullName;
        string? error = await RunAsync(Command("--source", empty), static () => 0, cancellationToken).ConfigureAwait(false);
        return error is null ? ListCaches(ReadAssets()) : [];
    }

    /// <summary>Downloads a small package from any source that answers, and returns one of its files.</summary>
    /// <exception cref="IOException">The restore failed, or the package lacks the file.</exception>
    /// <exception cref="TimeoutException">The restore took longer than <see cref="StallTimeout"/>.</exception>
    public async Task<byte[]> ReadAsync(string package, string file, CancellationToken cancellationToken)
    {
        ProcessStartInfo command = Command("--packages", Path.Combine(work, "packages"));
        command.ArgumentList.Add("--ignore-failed-sources");
        if (await RunAsync(command, static () => 0, cancellationToken).ConfigureAwait(false) is { } error) throw new IOException(error);

        JsonElement assets = ReadAssets();
        JsonProperty library = assets.GetProperty("libraries").EnumerateObject()
            .First(library => library.Name.StartsWith($"{package}/", StringComparison.OrdinalIgnoreCase));
        string folder = library.Value.GetProperty("path").GetString()!;
        string path = ListCaches(assets).Select(cache => Path.Combine(cache, folder, file)).FirstOrDefault(File.Exists)
            ?? throw new IOException($"{library.Name} has no {file}");
        return await File.ReadAllBytesAsync(path, cancellationToken).ConfigureAwait(false);
    }

    public void Dispose() => SystemFiles.Current.DiscardDirectory(work);

    /// <summary>Returns the restore's command, with one more option.</summary>
    public ProcessStartInfo Command(string option, string value)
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
    public static async Task<string?> RunAsync(ProcessStartInfo command, Func<long> measure, CancellationToken cancellationToken)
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
            await Task.WhenAny(restore.WaitForExitAsync(CancellationToken.None), Task.Delay(Poll, CancellationToken.None))
                .ConfigureAwait(false);
        }

        cancellationToken.ThrowIfCancellationRequested();
        if (restore.ExitCode == 0) return null;
        return stall.Elapsed > StallTimeout
            ? throw new TimeoutException($"dotnet restore made no progress for {StallTimeout.TotalMinutes:0} minutes")
            : FirstError(string.Concat(await output.ConfigureAwait(false))) ?? $"dotnet restore exited with code {restore.ExitCode}";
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

    // As in: /tmp/…/restore.csproj : error NU1301: Unable to load the service index for source … [/tmp/…/restore.csproj]
    private static string? FirstError(string output)
    {
        const string Marker = "error ";
        if (output.Split('\n').FirstOrDefault(static line => line.Contains(Marker, StringComparison.Ordinal)) is not { } line) return null;
        int start = line.IndexOf(Marker, StringComparison.Ordinal) + Marker.Length, end = line.LastIndexOf(" [", StringComparison.Ordinal);
        return line[start..(end > start ? end : line.Length)].Trim();
    }

    private static string[] ListCaches(JsonElement assets) =>
        [.. assets.GetProperty("packageFolders").EnumerateObject().Select(static folder => folder.Name)];

    private JsonElement ReadAssets() => JsonElement.Parse(File.ReadAllText(Path.Combine(work, "obj", "project.assets.json")));
}
