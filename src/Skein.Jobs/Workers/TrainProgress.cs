using System.Diagnostics;
using Skein.Training;

namespace Skein.Jobs;

/// <summary>Shows the steps of rank 0: in a view of their own on a terminal, and else now and then one as a line on stderr.</summary>
/// <param name="epochs">How many there will be.</param>
/// <param name="everyStep">Whether each step has a line.</param>
/// <param name="view">The view; null for lines.</param>
/// <param name="choice">See <see cref="JoinedStrategy.Choice"/>.</param>
internal sealed class TrainProgress(int epochs, bool everyStep, IJobView? view, Func<string?> choice) : IAsyncDisposable
{
    private const string Beginning = "epoch ";
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(2);
    private readonly long start = Stopwatch.GetTimestamp();
    private TimeSpan due = Interval;
    private long samples;
    private string? chosen;

    /// <summary>Tells whether a line is one of these, which a launcher that shows the run in a view leaves out.</summary>
    public static bool IsLine(string line) => line.StartsWith(Beginning, StringComparison.Ordinal);

    public void Report(StepInfo step)
    {
        if (view is not null) return;
        if (choice() is { } now && now != chosen) Console.Error.WriteLine($"{chosen = now} after step {step.Step}");
        TimeSpan elapsed = Stopwatch.GetElapsedTime(start);
        samples += step.Samples;
        if (!everyStep && elapsed < due) return;
        due = elapsed + Interval;
        double speed = samples / elapsed.TotalSeconds;
        Console.Error.WriteLine(
            $"{Beginning}{step.Epoch + 1}/{epochs}  step {step.Step}  loss {step.Loss:0.0000}  {speed:0} samples/s");
    }

    /// <summary>Gives the terminal back.</summary>
    public ValueTask DisposeAsync() => view?.DisposeAsync() ?? ValueTask.CompletedTask;
}
