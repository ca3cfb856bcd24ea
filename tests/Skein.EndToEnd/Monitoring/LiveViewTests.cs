using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>A single worker draws the live view itself, and must not erase its own messages.</summary>
[Trait("Platform", "Unix")]
public sealed class LiveViewTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-view-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task A_warning_about_the_score_stays_on_the_terminal()
    {
        Assert.SkipUnless(Python.OnPath("tmux").Any(), "tmux is not installed (Debian: apt-get install tmux)");
        string command = $"dotnet '{SkeinProcess.Program}' train '{Repository.PathOf("data/penguins.csv")}' --target species "
            + $"--validation-split 0.05 --epochs 150 --run-dir '{directory}/run'; tmux wait-for -S done; exec cat";

        await using SkeinProcess terminal = SkeinProcess.StartProgram(
            "tmux", [("LANG", "C.UTF-8"), ("CI", null)], "-S", Path.Combine(directory, "socket"), "-f", "/dev/null",
            "new", "-d", "-x", "160", "-y", "50", command, ";", "wait-for", "done", ";", "capture-pane", "-p", ";", "kill-server");
        await terminal.ExitAsync();

        Assert.Single(terminal.Output, static line => line.StartsWith("warning: too few held-out rows", StringComparison.Ordinal));
        Assert.DoesNotContain(terminal.Output, static line => line.Contains("table · mlp", StringComparison.Ordinal));
    }
}
