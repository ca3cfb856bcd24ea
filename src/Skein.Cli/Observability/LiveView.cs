using Skein.Core.Runs;
using Skein.Hosting.Observability;
using Spectre.Console;
using Spectre.Console.Rendering;

namespace Skein.Cli.Observability;

/// <summary>Keeps a run in the last lines of the terminal up to date, until it is disposed; then they are gone. Thread-safe.</summary>
internal sealed class LiveView : IJobView
{
    private static readonly TimeSpan Interval = TimeSpan.FromMilliseconds(500);

    // Spectre takes its two locks in opposite orders to write and to redraw, so those must not overlap (spectre.console#435).
    private readonly object gate = new();
    private readonly CancellationTokenSource end = new();
    private readonly DateTimeOffset? previousChange;
    private readonly IAnsiConsole console;
    private readonly Task showing;
    private readonly TextWriter standardError = Console.Error;
    private readonly TextWriter messages;

    public LiveView(IAnsiConsole console, string directory, bool isStarting)
    {
        this.console = console;
        if (isStarting) previousChange = File.GetLastWriteTimeUtc(Path.Combine(directory, RunFiles.Metrics));
        // The next redraw would erase a warning that this process wrote directly to the terminal.
        messages = TextWriter.Synchronized(new LineWriter(Write));
        Console.SetError(messages);
        AppDomain.CurrentDomain.ProcessExit += ShowCursor;
        showing = Task.Factory.StartNew(
            () => Show(directory), CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
    }

    /// <summary>Begins, if there is a terminal; else returns null.</summary>
    /// <param name="directory">The run's folder, which may not be there yet.</param>
    /// <param name="isStarting">Whether the job is only starting, so that any steps in the folder are a previous run's.</param>
    public static LiveView? TryStart(string directory, bool isStarting = false)
    {
        if (Console.IsOutputRedirected || Console.IsErrorRedirected) return null;
        IAnsiConsole console = AnsiConsole.Create(new AnsiConsoleSettings { Out = new AnsiConsoleOutput(Console.Error) });
        return console.Profile.Capabilities is { Ansi: true, Interactive: true } ? new LiveView(console, directory, isStarting) : null;
    }

    /// <summary>Writes a line above the view.</summary>
    public void Write(string line)
    {
        lock (gate) console.Write(new Line(line));
    }

    public async ValueTask DisposeAsync()
    {
        if (end.IsCancellationRequested) return;
        await end.CancelAsync();
        lock (gate) Monitor.Pulse(gate);
        try
        {
            await showing;
        }
        finally
        {
            Console.SetError(standardError);
            await messages.DisposeAsync();
        }

        AppDomain.CurrentDomain.ProcessExit -= ShowCursor;
        end.Dispose();
    }

    private void Show(string directory)
    {
        lock (gate) console.Live(new Text("")).AutoClear(true).Start(context => RedrawUntilEnd(context, directory));
    }

    private void RedrawUntilEnd(LiveDisplayContext context, string directory)
    {
        IReadOnlyList<RankState> ranks = [];
        for (long redraws = 0; !end.IsCancellationRequested; redraws++)
        {
            try
            {
                var state = RunState.Read(directory);
                // A learner's first step may be a large part of the job.
                bool hasBegun = state is { Step: > 0 } or { Phase: RunPhase.Running, Plan.HasBatches: false };
                bool isPreviousRun = state.Step > 0 && state.Changed == previousChange;
                if (hasBegun && !isPreviousRun)
                {
                    if (redraws % RankOverview.IntervalFactor(ranks.Count) == 0) ranks = RankState.ReadAll(directory);
                    context.UpdateTarget(RunTable.Of(state, ranks));
                }
            }
            catch (Exception error) when (error is IOException or InvalidDataException or UnauthorizedAccessException)
            {
                // The ranks have not begun, or are restarting.
            }

            Monitor.Wait(gate, Interval);
        }
    }

    private void ShowCursor(object? sender, EventArgs arguments) => console.Cursor.Show();

    /// <summary>
    /// Spectre only moves the cursor up over the view before it writes, so the line must erase the view. The terminal wraps a long line
    /// itself, which keeps a path in one piece when it is copied.
    /// </summary>
    private sealed class Line(string text) : Renderable
    {
        private const string EraseBelow = "\e[0J";

        protected override IEnumerable<Segment> Render(RenderOptions options, int maxWidth) =>
            [Segment.Control(EraseBelow), new Segment(text), Segment.LineBreak];
    }
}
