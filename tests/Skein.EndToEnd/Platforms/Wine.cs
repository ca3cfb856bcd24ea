using System.Diagnostics;
using Skein.TestKit;

namespace Skein.EndToEnd.Platforms;

/// <summary>The last build's programs under Wine, which <c>tests/wine/wine.sh</c> prepares when the first test asks.</summary>
public sealed class Wine : IAsyncDisposable
{
    /// <summary>The test projects that have classes with the trait <c>Platform=Any</c>.</summary>
    public static readonly string[] PortableTests = ["Skein.Collectives.Tests", "Skein.Data.Tests"];

    private static readonly string Script = Repository.PathOf("tests/wine/wine.sh");

    private readonly Lazy<Task> prepared = new(static () => ScriptAsync(["prepare", "Skein.Cli", .. PortableTests]));

    public async ValueTask DisposeAsync()
    {
        if (prepared.IsValueCreated) await ScriptAsync("stop");
    }

    /// <summary>Starts a project's program, or skips the test if Wine is not installed.</summary>
    internal Task<SkeinProcess> StartAsync(string folder, string project, params string[] arguments) =>
        StartAsync(folder, project, [], arguments);

    internal async Task<SkeinProcess> StartAsync(
        string folder, string project, (string Name, string? Value)[] environment, string[] arguments)
    {
        Assert.SkipUnless(File.Exists("/usr/bin/wine") && File.Exists("/usr/bin/ld"), "needs Debian's wine, wine64 and binutils");
        await prepared.Value;
        return SkeinProcess.StartIn(folder, Script, environment, ["run", project, .. arguments]);
    }

    // Not a SkeinProcess, which would kill the server that the script leaves running.
    private static async Task ScriptAsync(params string[] arguments)
    {
        using var limit = new CancellationTokenSource(TimeSpan.FromMinutes(10));
        using Process process = Process.Start(new ProcessStartInfo(Script, arguments) { RedirectStandardError = true })!;
        string errors = await process.StandardError.ReadToEndAsync(limit.Token);
        await process.WaitForExitAsync(limit.Token);
        Assert.True(process.ExitCode == 0, errors);
    }
}
