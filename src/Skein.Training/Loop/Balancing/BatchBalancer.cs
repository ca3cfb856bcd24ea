using Skein.Training.Data;
using TorchSharp.Modules;

namespace Skein.Training;

/// <summary>Whether a trainer fits the ranks' shares of the batch to their speeds.</summary>
internal enum BalanceMode
{
    Off,

    /// <summary>The user has asked for it, so a fit that cannot be balanced is refused.</summary>
    Requested,

    /// <summary>Only where it is possible, and only after a measurement of full length.</summary>
    Automatic,
}

/// <summary>
/// Implements <see cref="Trainer{TBatch}.Balance"/>. It times every step, and at rare reviews the ranks exchange their medians and all
/// compute the same shares. It spans all fits. A resumed trainer starts with equal shares, because its ranks may be on other machines.
/// </summary>
/// <remarks>
/// A worker's share is at least 1 sample. A micro-batch has at least 16 samples with batch norm, or 2 with <c>SyncBatchNorm</c>. A very
/// slow worker therefore still delays every step.
/// </remarks>
internal sealed class BatchBalancer(TrainerState state) : ITrainerCallback
{
    private const string ChoiceName = "batch_shares";

    // The fractions of a step that a change must save: to leave settled shares, to refine those that have just changed, and to act on a
    // window that is too brief to outlast a disturbance.
    private const double ClearGain = 0.1, RefiningGain = 0.03, ObviousGain = 0.3;

    // A window aims above the length that counts as full, because its steps may be faster than the last window's.
    private const double FullWindowSeconds = 1, ShortestWindowSeconds = 1.5, LongestWindowSeconds = 30;

    // While the shares are known or suspected to be wrong, every further step with them costs time.
    private const double UrgentWindowSeconds = 0.5;

    // A rank normalizes by its own micro-batch, and the statistics of fewer samples are so noisy that the model gets worse.
    private const int MinNormalizedSamples = 16;

    private readonly SpeedWindow window = new();
    private BusyTimer? timer;
    private BatchShares? equalPartition;
    private string? replayedChoice;
    private bool isActive;
    private bool isRefining;

    // The length of the latest brief windows that have all shown an obvious gain.
    private double obviousSeconds;

    public BalanceMode Mode { get; set; }

    /// <summary>The shares of the running fit, or of the last one; null if they are equal.</summary>
    public BatchShares? Partition { get; private set; }

    /// <summary>Replaces the measurement of a step.</summary>
    public Func<StepInfo, BusyTime>? MeasureStep { get; set; }

    private Strategy Strategy => state.Strategy;

    /// <summary>Prepares a fit whose data can be shared unequally.</summary>
    /// <param name="batchSize">The size of a full global batch.</param>
    /// <param name="accumulation">The number of micro-batches of a rank.</param>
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

        equalPartition = BatchShares.CreateEqual(batchSize, Strategy.WorldSize, min);
        Partition = null;
        window.Restart(SpeedWindow.MinSteps);
    }

    /// <summary>Prepares a fit that cannot be balanced.</summary>
    /// <param name="reason">The reason, and the remedy.</param>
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

    /// <summary>Keeps the current shares for the rest of the fit.</summary>
    public void Freeze() => isActive = false;

    /// <summary>Returns new shares for the next step, or null. All ranks call it between steps; it is rarely collective.</summary>
    public BatchShares? Review()
    {
        if (!isActive) return null;
        if (Strategy.Choices.IsReplaying) return ReplayRecordedPartition();
        return window.IsFull ? ChoosePartition() : null;
    }

    /// <summary>Makes the result of <see cref="Review"/> the current shares.</summary>
    public void Apply(BatchShares next)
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

    // The strategy may go on to serve a custom training loop.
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

    private BatchShares? ReplayRecordedPartition()
    {
        string? recorded = Strategy.Choices.Find(state.Position.TotalSteps, ChoiceName);
        if (recorded == replayedChoice) return null;
        replayedChoice = recorded;
        return recorded is null ? equalPartition : equalPartition!.Parse(recorded);
    }

    private BatchShares? ChoosePartition()
    {
        double[][] summaries = Strategy.Gather(window.Summarize());
        var review = new SpeedReview(summaries);
        BatchShares proposed = review.Propose(equalPartition!);
        double gain = review.PredictGain(Partition ?? equalPartition!, proposed);
        double seconds = window.Length * review.StepSeconds;
        obviousSeconds = gain >= ObviousGain ? obviousSeconds + seconds : 0;
        bool changes = gain >= FindMinGain(isBrief: Math.Max(seconds, obviousSeconds) < FullWindowSeconds);
        isRefining = changes;

        // Settled shares are reviewed ever more rarely.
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
