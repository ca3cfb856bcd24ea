using System.Diagnostics;
using Skein.Core;
using Skein.Training.Callbacks;
using Skein.Training.Data;
using Skein.Training.Loop;

namespace Skein.Jobs.Workers;

/// <summary>Shows rank 0's progress: in a live view on a terminal, and otherwise as messages.</summary>
/// <param name="host">Starts the view, and says whether every step gets a line.</param>
/// <param name="directory">The run directory; null for a fold, which has no live view and reports no progress to the host.</param>
/// <param name="recording">Has the plan of the fit.</param>
/// <param name="choice">See <see cref="JoinedStrategy.Choice"/>.</param>
internal sealed class TrainProgress(HostSettings host, string? directory, RunRecording recording, Func<string?> choice)
    : IStepReporter, IAsyncDisposable
{
    private const int MaxSharesListed = 16;
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(2);
    private IJobView? view;
    private TimeSpan due = Interval;
    private long start, samples;
    private string? chosen;
    private BatchPartition? shares;

    /// <summary>For a language model, the factor that turns its samples into tokens.</summary>
    public double? TokensPerSample { get; init; }

    public void OnFitStart(FitContext fit) => Start();

    public void Start()
    {
        if (directory is not null) view ??= host.StartView(directory);
        start = Stopwatch.GetTimestamp();
    }

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        JobProgress progress = Report(info);
        if (view is not null) return;
        if (choice() is { } now && now != chosen) Messages.Inform($"{chosen = now} after step {info.Step}");
        ShowShares(((FitState)fit).Trainer.Balancer.Partition, info.Step);
        TimeSpan elapsed = Stopwatch.GetElapsedTime(start);
        samples += info.Samples;
        if (!IsDue(elapsed)) return;
        double speed = samples / elapsed.TotalSeconds;
        if (TokensPerSample is not { } tokens)
        {
            Write($"{progress}  {speed:0} samples/s");
            return;
        }

        string validation = ((FitState)fit).Evaluations?.All is [.., var last] ? $"  validation loss {last.Report.Loss:0.0000}" : "";
        Write($"{progress}{validation}  {speed * tokens:0} tokens/s");
    }

    /// <summary>Shows a step of a learner without gradients.</summary>
    public void Show(StepInfo info, double? validationLoss)
    {
        JobProgress progress = Report(info);
        if (view is not null || !IsDue(Stopwatch.GetElapsedTime(start))) return;
        Write(validationLoss is null ? $"{progress}" : $"{progress}  validation loss {validationLoss:0.0000}");
    }

    /// <summary>Removes the view from the terminal.</summary>
    public ValueTask DisposeAsync() => view?.DisposeAsync() ?? ValueTask.CompletedTask;

    // A launcher with a live view omits these lines.
    private static void Write(string line) => new OutputLine(LineKind.Progress, line).Write();

    private JobProgress Report(StepInfo info)
    {
        var progress = JobProgress.At(recording.Plan!, info.Step, info.Loss, info.Epoch);
        if (directory is not null) JobHost.Report(progress);
        return progress;
    }

    private void ShowShares(BatchPartition? current, long step)
    {
        if (current == shares) return;
        shares = current;
        string division = current is null ? "equal shares of the batch" : $"{DescribeCounts(current.Counts)} samples of each batch";
        Messages.Inform($"balancing: the workers take {division} from step {step} on");
    }

    private static string DescribeCounts(IReadOnlyList<int> counts)
    {
        if (counts.Count <= MaxSharesListed) return string.Join(", ", counts);
        int fewest = counts.Min();
        IEnumerable<int> slowest = Enumerable.Range(0, counts.Count).Where(rank => counts[rank] == fewest);
        return $"{fewest} (rank {RankList.Format(slowest)}) to {counts.Max()}";
    }

    private bool IsDue(TimeSpan elapsed)
    {
        if (!host.Verbose && elapsed < due) return false;
        due = elapsed + Interval;
        return true;
    }
}
