using Skein.TestKit;

namespace Skein.EndToEnd.Platforms;

/// <summary>A Windows user who has only Git and the .NET SDK, from the clone of the last commit to a program that runs on Linux.</summary>
// Not beside WindowsTests, because Wine sometimes breaks a thread on a busy machine.
[Collection(nameof(Wine))]
[Trait("Platform", "Wine")]
[Trait("Platform", "Linux")]
[Trait("Duration", "Long")]
public sealed class WindowsUserTests
{
    private const string Greeting = "Größe 文", Trained = "ranks, 1000 steps, accuracy 0.9";
    private static readonly TimeSpan Limit = TimeSpan.FromMinutes(30);
    private static readonly string Drive = Repository.PathOf("artifacts/wine/user/drive_c");
    private static readonly string Clone = Path.Combine(Drive, "skein"), Project = Path.Combine(Drive, "Train");

    [Fact]
    public async Task A_clone_trains_installs_and_publishes_a_program_that_trains_on_Linux()
    {
        Wine.SkipUnlessInstalled();
        string[] sdks = Directory.GetDirectories(Repository.PathOf("artifacts/windows-sdk/dotnet/sdk"), $"{Environment.Version.Major}.*");
        Assert.SkipWhen(sdks is [], $"needs the .NET {Environment.Version.Major} SDK for Windows in artifacts/windows-sdk");
        Assert.SkipUnless(
            Environment.IsPrivilegedProcess && File.Exists("/dev/fuse") && File.Exists("/usr/bin/lowntfs-3g"),
            "needs root, FUSE and ntfs-3g, which .ci/install installs");
        try
        {
            await Wine.ScriptAsync("user", "clone");
            Assert.Empty(await SucceedAsync(SkeinProcess.StartIn(Clone, "git", [], "status", "--porcelain")));
            Assert.Contains(await OnWindowsAsync(Clone, @".\skein train digits --workers 2"), static line => line.Contains("on 2 workers"));

            await OnWindowsAsync(Clone, @".\skein install");
            await OnWindowsAsync(Drive, "dotnet new skein-train -o Train --no-update-check");
            await File.AppendAllTextAsync(Path.Combine(Project, "Program.cs"), $"Console.WriteLine(\"{Greeting}\");");
            await OnWindowsAsync(Project, "dotnet build -c Release");
            string[] launched = await OnWindowsAsync(Project, "skein launch -n 2 -- dotnet bin/Release/net11.0/Train.dll");
            Assert.Contains(launched, static line => line.StartsWith($"[0] 2 {Trained}", StringComparison.Ordinal));
            Assert.Contains($"[1] {Greeting}", launched);

            await OnWindowsAsync(Project, "dotnet publish -r linux-x64 -o published");
        }
        finally
        {
            await Wine.ScriptAsync("user", "stop");
        }

        // As in an image, no package folder has a LibTorch that the program could fall back on.
        string published = Path.Combine(Project, "published");
        (string, string?)[] bare =
        [
            ("HOME", published), ("NUGET_PACKAGES", null), ("NUGET_FALLBACK_PACKAGES", null), ("XDG_CACHE_HOME", null),
            ("SKEIN_LIBTORCH", null),
        ];
        string[] onLinux = await SucceedAsync(SkeinProcess.StartIn(published, "dotnet", bare, "Train.dll"));
        Assert.StartsWith($"1 {Trained}", onLinux[0], StringComparison.Ordinal);
    }

    private static Task<string[]> OnWindowsAsync(string folder, string command) =>
        SucceedAsync(SkeinProcess.StartIn(folder, Wine.Script, [], ["user", "run", .. command.Split(' ')]));

    private static async Task<string[]> SucceedAsync(SkeinProcess started)
    {
        await using SkeinProcess process = started;
        int code = await process.ExitAsync(Limit);
        Assert.True(code == 0, string.Join('\n', [$"exit code {code}", .. process.Output, .. process.Errors]));
        return process.Output;
    }
}
