using System.Diagnostics;
using Skein.TestKit;

namespace Skein.EndToEnd.Platforms;

/// <summary>The packed tool and the portable tests under Wine, which <c>tests/wine/wine.sh</c> prepares on first use.</summary>
public sealed class Wine : IAsyncDisposable
{
    /// <summary>The test projects that have classes with the trait <c>Kind=System</c>.</summary>
    public static readonly string[] PortableTests = ["Skein.Collectives.Tests", "Skein.Data.Tests"];

    internal static readonly string Script = Repository.PathOf("tests/wine/wine.sh");

    private readonly Lazy<Task> prepared = new(static () => ScriptAsync(["prepare", .. PortableTests]));

    public async ValueTask DisposeAsync()
    {
        if (prepared.IsValueCreated) await ScriptAsync("stop");
    }

    /// <summary>Starts <c>skein</c> or a project's program, or skips the test if Wine is not installed.</summary>
    internal Task<SkeinProcess> StartAsync(string folder, string project, params string[] arguments) =>
        StartAsync(folder, project, [], arguments);

    internal async Task<SkeinProcess> StartAsync(
        string folder, string project, (string Name, string? Value)[] environment, string[] arguments)
    {
        await PrepareAsync();
        return SkeinProcess.StartIn(folder, Script, environment, ["run", project, .. arguments]);
    }

    /// <summary>Returns the path of the tool's package for a runtime, packed as for a release.</summary>
    internal async Task<string> PackageAsync(string runtime)
    {
        await PrepareAsync();
        return Directory.GetFiles(Repository.PathOf("artifacts/wine/feed"), $"Skein.Cli.{runtime}.*.nupkg").Single();
    }

    internal static void SkipUnlessInstalled() => Assert.SkipUnless(
        File.Exists("/usr/bin/wine") && File.Exists("/usr/bin/ld") && Directory.Exists(Repository.PathOf("artifacts/windows-sdk")),
        "needs Wine, binutils and the .NET SDK for Windows, which .ci/install installs");

    // Not a SkeinProcess, which would kill the server that the script leaves running.
    internal static async Task ScriptAsync(params string[] arguments)
    {
        using var limit = new CancellationTokenSource(TimeSpan.FromMinutes(10));
        using Process process = Process.Start(new ProcessStartInfo(Script, arguments) { RedirectStandardError = true })!;
        string errors = await process.StandardError.ReadToEndAsync(limit.Token);
        await process.WaitForExitAsync(limit.Token);
        Assert.True(process.ExitCode == 0, errors);
    }

    private Task PrepareAsync()
    {
        SkipUnlessInstalled();
        return prepared.Value;
    }
}
