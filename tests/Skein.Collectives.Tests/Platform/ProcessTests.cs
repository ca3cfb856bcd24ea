using System.Diagnostics;
using System.Runtime.Versioning;
using Skein.Core.Platform;
using Skein.Core.Platform.Posix;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Platform;

[Trait("Kind", "System")]
public sealed class ProcessTests
{
    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(60);
    private static readonly string[] Worker = [.. RankProcesses.CommandOf("Skein.TestWorker"), "signals"];

    private static SystemProcesses Processes => SystemProcesses.Current;

    [Fact]
    public async Task Handled_signals_reach_their_handlers()
    {
        using ProcessTree tree = Start();
        Assert.Equal("ready", await ReadLineAsync(tree));

        tree.SendToHandlers(ProcessSignal.Save);
        Assert.Equal("save", await ReadLineAsync(tree));
        tree.Send(ProcessSignal.Stop);
        tree.Send(ProcessSignal.Continue);
        tree.Send(ProcessSignal.Terminate);

        Assert.Equal(75, await ExitAsync(tree));
    }

    [Fact]
    public async Task A_killed_owner_exits_with_137_and_leaves_no_child()
    {
        using ProcessTree owner = Start(Worker);
        int child = int.Parse((await ReadLineAsync(owner))!);
        Assert.NotNull(Processes.StartOf(child));
        Assert.Equal("ready", await ReadLineAsync(owner));

        owner.Process.Kill();

        Assert.Equal(137, await ExitAsync(owner));
        // The child holds the other end of this pipe too.
        Assert.Equal("", await owner.Process.StandardError.ReadToEndAsync().WaitAsync(Limit));
    }

    [Fact]
    public async Task Closing_the_console_reaches_every_handler_of_termination()
    {
        Assert.SkipUnless(OperatingSystem.IsWindows(), "needs Windows or Wine");
        using ProcessTree tree = Start("close-console");

        Assert.Equal("saved", await ReadLineAsync(tree));
    }

    [Theory]
    [UnsupportedOSPlatform("windows")]
    [InlineData(false, 10, 19, 18)]
    [InlineData(true, 30, 17, 19)]
    public void Signal_numbers_are_those_of_the_system_s_headers(bool isBsd, int user1, int stop, int resume) => Assert.Equal(
        [user1, stop, resume, 15],
        new[] { ProcessSignal.Save, ProcessSignal.Stop, ProcessSignal.Continue, ProcessSignal.Terminate }
            .Select(signal => PosixProcesses.NumberOf(signal, isBsd)));

    private static ProcessTree Start(params string[] child) => Processes.Start(
        new ProcessStartInfo(Worker[0], [.. Worker[1..], .. child]) { RedirectStandardOutput = true, RedirectStandardError = true });

    private static Task<string?> ReadLineAsync(ProcessTree tree) => tree.Process.StandardOutput.ReadLineAsync().WaitAsync(Limit);

    private static async Task<int> ExitAsync(ProcessTree tree)
    {
        await tree.Process.WaitForExitAsync().WaitAsync(Limit);
        return Processes.ExitCodeOf(tree.Process);
    }
}
