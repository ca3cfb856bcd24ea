using Skein.Cli.Observability;
using Spectre.Console;
using Spectre.Console.Rendering;

namespace Skein.Cli.Tests;

[Trait("Tier", "Full")]
public sealed class LiveViewLockTests : IDisposable
{
    private static readonly TimeSpan Timeout = TimeSpan.FromSeconds(30);

    private readonly string folder = Directory.CreateTempSubdirectory("skein-view-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_message_that_meets_a_redraw_does_not_deadlock()
    {
        TaskSamples.Lines(folder, "metrics.jsonl", ["""{"step":1,"loss":1,"elapsed_seconds":1}"""]);
        using var screen = new StringWriter();
        IAnsiConsole console = AnsiConsole.Create(new() { Ansi = AnsiSupport.Yes, Out = new AnsiConsoleOutput(screen) });
        var hook = new SlowMessages();
        console.Pipeline.Attach(hook);
        var view = new LiveView(console, folder, isStarting: false);
        await hook.Drawn.Task.WaitAsync(Timeout);

        await Task.Run(() => view.Write("a warning")).WaitAsync(Timeout);

        await view.DisposeAsync();
        Assert.Contains("a warning", screen.ToString(), StringComparison.Ordinal);
    }

    // Delays a message between Spectre's two locks, until a redraw is due.
    private sealed class SlowMessages : IRenderHook
    {
        public TaskCompletionSource Drawn { get; } = new(TaskCreationOptions.RunContinuationsAsynchronously);

        public IEnumerable<IRenderable> Process(RenderOptions options, IEnumerable<IRenderable> renderables)
        {
            // The view has its own thread.
            if (Thread.CurrentThread.IsThreadPoolThread) Thread.Sleep(TimeSpan.FromSeconds(1));
            else Drawn.TrySetResult();
            return renderables;
        }
    }
}
