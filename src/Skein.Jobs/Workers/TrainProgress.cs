using System.Diagnostics;
using Skein.Core;
using Skein.Training;
using Skein.Training.Data;

namespace Skein.Jobs;

/// <summary>Shows rank 0's progress: in a live view on a terminal, and otherwise as messages.</summary>
/// <param name="runner">Starts the view, and says whether every step gets a line.</param>
/// <param name="directory">The run directory; null for a fold, which has no live view and reports no progress to the host.</param>
/// <param name="choice">See <see cref="JoinedStrategy.Choice"/>.</param>
internal sealed class TrainProgress(JobRunner runner, string? directory, Func<string?> choice) : ITrainerCallback, IAsyncDisposable
{
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(2);
    private IJobView? view;
    private TimeSpan due = Interval;
    private long start, samples;
    private string? chosen;
    private BatchShares? shares;

    /// <summary>For a language model, the factor that turns its samples into tokens.</summary>
    public double? TokensPerSample { get; init; }

    public void OnFitStart(FitContext fit) => Start();

    public void Start()
    {
        if (directory is not null) view ??= runner.StartView(directory);
        start = Stopwatch.GetTimestamp();
    }

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        if (directory is not null) JobHost.Report(new(info.Step, info.Loss) { Epoch = info.Epoch, Epochs = fit.Epochs });
        if (view is not null) return;
        if (choice() is { } now && now != chosen) Messages.Inform($"{chosen = now} after step {info.Step}");
        ShowShares(((FitState)fit).Trainer.Balancer.Shares, info.Step);
        TimeSpan elapsed = Stopwatch.GetElapsedTime(start);
        samples += info.Samples;
        if (!IsDue(elapsed)) return;
        double speed = samples / elapsed.TotalSeconds;
        string line = $"epoch {info.Epoch + 1}/{fit.Epochs}  step {info.Step}  loss {info.Loss:0.0000}";
        if (TokensPerSample is not { } tokens)
        {
            Write($"{line}  {speed:0} samples/s");
            return;
        }

        string validation = ((FitState)fit).Evaluations?.All is [.., var last] ? $"  validation loss {last.Report.Loss:0.0000}" : "";
        Write($"{line}{validation}  {speed * tokens:0} tokens/s");
    }

    /// <summary>Shows a step of a learner without gradients.</summary>
    public void Show(StepInfo info, long? planned, double? validationLoss)
    {
        if (directory is not null) JobHost.Report(new(info.Step, info.Loss));
        if (view is not null || !IsDue(Stopwatch.GetElapsedTime(start))) return;
        Write(
            $"round {info.Step}{(planned is null ? "" : $"/{planned}")}  loss {info.Loss:0.0000}"
            + (validationLoss is null ? "" : $"  validation loss {validationLoss:0.0000}"));
    }

    /// <summary>Removes the view from the terminal.</summary>
    public ValueTask DisposeAsync() => view?.DisposeAsync() ?? ValueTask.CompletedTask;

    // A launcher with a live view omits these lines.
    private static void Write(string line) => new OutputLine(LineKind.Progress, line).Write();

    private void ShowShares(BatchShares? current, long step)
    {
        if (current == shares) return;
        shares = current;
        string division = current is null ? "equal shares of the batch" : $"{string.Join(", ", current.Counts)} samples of each batch";
        Messages.Inform($"balancing: the workers take {division} from step {step} on");
    }

    private bool IsDue(TimeSpan elapsed)
    {
        if (!runner.Verbose && elapsed < due) return false;
        due = elapsed + Interval;
        return true;
    }
}
