using Skein.Core.Notices;
using Skein.Training.Data;
using TorchSharp.Modules;

namespace Skein.Training.Loop.Balancing;

/// <summary>Whether a trainer adapts each rank's local batch size to the rank's speed.</summary>
internal enum BalanceMode
{
    Off,

    /// <summary>The user has requested balancing, so a fit that cannot be balanced fails.</summary>
    Requested,

    /// <summary>Balances only where that is possible, and only after a full-length measurement.</summary>
    Automatic,
}

/// <summary>
/// Implements <see cref="Trainer{TBatch}.Balance"/>: gives faster ranks larger local batches, and leaves the global batch size unchanged.
/// The local batch sizes of all ranks are the <em>partition</em>. Each rank times a window of steps. The ranks then all-gather their median
/// times, and all compute the same new partition. They switch to it if its predicted <em>gain</em>, the fraction of the step time that it
/// saves, is large enough.
/// </summary>
/// <remarks>
/// A fit calls <see cref="Open"/> at its start. Between steps it calls <see cref="Review"/>, and passes a new partition to
/// <see cref="Apply"/>. One balancer serves all fits of a trainer. A resumed trainer starts with the equal partition, because its ranks may
/// be on other machines. A local batch has at least 1 sample. A micro-batch has at least 16 samples with batch norm, or 2 with
/// <c>SyncBatchNorm</c>. A very slow worker therefore still delays every step.
/// </remarks>
internal sealed class BatchBalancer(TrainerState state) : ITrainerCallback
{
    private const string ChoiceName = "batch_shares";

    // The minimum gains: to change a stable partition, to refine a partition that has just changed, and to act on a window that is so brief
    // that a temporary slowdown could explain it.
    private const double ClearGain = 0.1, RefiningGain = 0.03, ObviousGain = 0.3;

    // A window is planned to be longer than FullWindowSeconds, because its steps may be faster than those of the previous window.
    private const double FullWindowSeconds = 1, ShortestWindowSeconds = 1.5, LongestWindowSeconds = 30;

    // A short window, for a partition that is known or suspected to be wrong: every further step with that partition wastes time.
    private const double UrgentWindowSeconds = 0.5;

    // Batch norm uses the statistics of the local micro-batch. With fewer samples, they are so noisy that the model gets worse.
    private const int MinNormalizedSamples = 16;

    private readonly SpeedWindow window = new();
    private BusyTimer? timer;
    private BatchPartition? equalPartition;
    private string? replayedChoice;
    private bool isActive;
    private bool isRefining;

    // The total duration of the latest consecutive windows that have all predicted at least ObviousGain.
    private double obviousSeconds;

    public BalanceMode Mode { get; set; }

    /// <summary>The partition of the running fit, or of the last fit; null if all local batches are equal.</summary>
    public BatchPartition? Partition { get; private set; }

    /// <summary>Replaces the timer that measures each step; null to use the real times.</summary>
    public Func<StepInfo, BusyTime>? MeasureStep { get; set; }

    private Strategy Strategy => state.Strategy;

    /// <summary>Starts balancing for a fit whose dataset allows unequal local batches.</summary>
    /// <param name="batchSize">The size of a full global batch.</param>
    /// <param name="accumulation">The number of micro-batches in each local batch.</param>
    /// <exception cref="NotSupportedException">Balancing was requested, and the strategy or the batch size rules it out.</exception>
    public void Open(int batchSize, int accumulation)
    {
        if (!Strategy.Traits.AcceptsUnequalBatches)
        {
            Disable($"{Strategy.GetType().Name} needs equal shares: use DataParallel, AutoStrategy, ShardedDataParallel or LocalSgd");
            return;
        }

        if (batchSize < Strategy.WorldSize)
        {
            Disable($"a batch of {batchSize} samples is too small for {Strategy.WorldSize} ranks: raise the batch size");
            return;
        }

        isActive = Strategy.WorldSize > 1 && (Mode != BalanceMode.Off || Strategy.Choices.IsReplaying);
        if (!isActive || equalPartition?.Total == batchSize) return;
        int min = FindMinLocalBatch(accumulation);
        if (Mode == BalanceMode.Requested && min > 1 && batchSize <= min * Strategy.WorldSize && Strategy.IsMain)
        {
            NoticeLog.Raise(NoticeCode.UnusedOption,
                $"{nameof(Trainer.Balance)} (--balance) has no effect, because batch norm needs {min} samples on each of the "
                + $"{Strategy.WorldSize} workers: raise the batch size from {batchSize} to above {min * Strategy.WorldSize}");
        }

        equalPartition = BatchPartition.CreateEqual(batchSize, Strategy.WorldSize, min);
        Partition = null;
        window.Restart(SpeedWindow.MinSteps);
    }

    /// <summary>Turns balancing off for a fit that cannot be balanced.</summary>
    /// <param name="reason">The reason and the remedy, for the error message.</param>
    /// <exception cref="NotSupportedException">Balancing was requested.</exception>
    public void Disable(string reason)
    {
        if (Mode == BalanceMode.Requested)
        {
            throw new NotSupportedException($"{nameof(Trainer.Balance)} (--balance) is set, but {reason}, or turn balancing off");
        }

        Freeze();
        Partition = null;
    }

    /// <summary>Stops balancing, so that the rest of the fit uses the current partition.</summary>
    public void Freeze() => isActive = false;

    /// <summary>
    /// Returns a new partition for the next step; null for no change. All ranks call it between steps. It is collective only when the
    /// window is full.
    /// </summary>
    public BatchPartition? Review()
    {
        if (!isActive) return null;
        if (Strategy.Choices.IsReplaying) return ReplayRecordedPartition();
        return window.IsFull ? ChoosePartition() : null;
    }

    /// <summary>Switches to a partition that <see cref="Review"/> has returned, and records the choice for <c>skein replay</c>.</summary>
    public void Apply(BatchPartition next)
    {
        Partition = next.Matches(equalPartition!) ? null : next;
        Strategy.Choices.Record(state.Position.TotalSteps, ChoiceName, next.ToString());
        UpdateRankWeight();
    }

    /// <summary>Returns each data-parallel rank's fraction of the batch.</summary>
    public double[] ComputeFractions() => Partition is { } partition
        ? [.. partition.Counts.Select(count => (double)count / partition.Total)]
        : [.. Enumerable.Repeat(1.0 / Strategy.WorldSize, Strategy.WorldSize)];

    public void OnFitStart(FitContext fit) => UpdateRankWeight();

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        if (!isActive) return;
        timer ??= BusyTimer.ForThisProcess();
        window.Add(MeasureStep?.Invoke(info) ?? timer.Measure(info.Phases), info.OwnSamples);
    }

    // A custom training loop may use the strategy after the fit, and expects equal weights.
    public void OnFitEnd(FitContext fit, TrainingReport report) => Strategy.RelativeBatchSize = 1;

    public void OnFitInterrupted(FitContext fit, Exception? exception) => Strategy.RelativeBatchSize = 1;

    private int FindMinLocalBatch(int accumulation)
    {
        if (SyncBatchNorm.IsIn(state.Model)) return 2 * accumulation;
        bool normalizesBatches = ModuleTree.Named(state.Model).Any(static entry => entry.Module is BatchNorm);
        return normalizesBatches ? MinNormalizedSamples * accumulation : 1;
    }

    private void UpdateRankWeight() =>
        Strategy.RelativeBatchSize = Partition is null ? 1 : (double)Partition.Counts[Strategy.Rank] * Strategy.WorldSize / Partition.Total;

    private BatchPartition? ReplayRecordedPartition()
    {
        string? recorded = Strategy.Choices.Find(state.Position.TotalSteps, ChoiceName);
        if (recorded == replayedChoice) return null;
        replayedChoice = recorded;
        return recorded is null ? equalPartition : equalPartition!.Parse(recorded);
    }

    private BatchPartition? ChoosePartition()
    {
        double[][] summaries = Strategy.Gather(window.Summarize());
        var review = new SpeedReview(summaries);
        BatchPartition proposed = review.Propose(equalPartition!);
        double gain = review.PredictGain(Partition ?? equalPartition!, proposed);
        double seconds = window.Length * review.StepSeconds;
        obviousSeconds = gain >= ObviousGain ? obviousSeconds + seconds : 0;
        bool changes = gain >= FindMinGain(isBrief: Math.Max(seconds, obviousSeconds) < FullWindowSeconds);
        isRefining = changes;

        // While the partition is stable, each window is twice as long as the previous window.
        bool isUrgent = changes || obviousSeconds > 0;
        double nextSeconds = isUrgent ? UrgentWindowSeconds : Math.Clamp(2 * seconds, ShortestWindowSeconds, LongestWindowSeconds);
        window.Restart((long)Math.Ceiling(nextSeconds / review.StepSeconds));
        return changes ? proposed : null;
    }

    private double FindMinGain(bool isBrief)
    {
        if (isRefining) return RefiningGain;
        if (!isBrief) return ClearGain;
        return Mode == BalanceMode.Requested ? ObviousGain : double.PositiveInfinity;
    }
}
