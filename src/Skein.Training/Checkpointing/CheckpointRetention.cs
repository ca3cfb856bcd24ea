using Skein.Core.Units;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Deletes the checkpoints that a run no longer needs. With <see cref="CheckpointOptions.Keep"/>, the latest K stay, as with torchtitan's
/// <c>keep_latest_k</c>. Otherwise, old checkpoints thin out with age. Every kind of job and storage has this policy.
/// </summary>
/// <remarks>
/// By default, a checkpoint is deleted once its older neighbour is at most twice as old as its newer one. Any moment N hours ago is then
/// preceded by a checkpoint of at most 2N hours ago, and the number of checkpoints grows with the logarithm of the training time.
/// Only automatic checkpoints thin out: those of the default interval, and those after a signal or a failure in a job without a schedule.
/// One that SIGUSR1 requests stays. When the checkpoints exceed a quarter of the available disk space, Skein warns and leaves wider gaps,
/// but the latest two and the one before the learning rate's decay always stay.
/// A week of training leaves at most 20 checkpoints. A bucket has no size limit.
/// </remarks>
internal sealed class CheckpointRetention(CheckpointFolder folder, CheckpointOptions options)
{
    private const int MinRetained = 2;
    private const double MaxAgeRatio = 2;

    // The fraction of the disk space that would be free without the checkpoints.
    private const double MaxDiskFraction = 0.25;

    private bool hasWarnedOfDisk;

    /// <summary>Applies the policy up to a run's latest checkpoint. Later steps are left from before a rollback, and stay.</summary>
    public void Apply(CheckpointIndex latest)
    {
        if (options.Keep is null && !options.RetainsHistory) return;
        long[] steps = [.. folder.Steps().Where(step => step <= latest.Step)];
        List<long> expired = options.Keep is { } keep ? ListExpiredByCount(steps, keep) : ListExpiredByAge(steps);
        foreach (long step in expired)
        {
            bool isBetterThanLatest = latest.IsNonFinite && folder.TryRead(step) is { IsNonFinite: false };
            if (!isBetterThanLatest) folder.Delete(step);
        }
    }

    /// <summary>
    /// Returns the gap that deleting a checkpoint would leave: the age of its older neighbour divided by that of its newer one. The history
    /// lists the latest checkpoint first.
    /// </summary>
    private static double MeasureGap(List<CheckpointIndex> history, int position)
    {
        if (position == history.Count - 1) return double.PositiveInfinity;
        double newerAge = history[0].TrainedSeconds - history[position - 1].TrainedSeconds;
        double olderAge = history[0].TrainedSeconds - history[position + 1].TrainedSeconds;
        return olderAge / Math.Max(newerAge, double.Epsilon);
    }

    /// <summary>Lists the steps before the latest <c>keep</c> checkpoints, except the last finite ones and the permanent ones.</summary>
    private List<long> ListExpiredByCount(long[] steps, int keep)
    {
        // Each check reads an index, possibly from an object store, and a run may have thousands of permanent checkpoints.
        if (steps.Length <= keep) return [];
        CheckpointIndex[] latest = [.. ReadUsable(steps).Take(keep)];
        if (latest.Length < keep) return [];
        long[] older = Array.FindAll(steps, step => step < latest[^1].Step);

        IEnumerable<CheckpointIndex> finite = latest.Concat(ReadUsable(older)).Where(static index => !index.IsNonFinite);
        List<CheckpointIndex> retained = [.. finite.Take(keep)];
        if (options.IsIntervalOptional) retained.AddRange(finite.Where(static index => !index.IsOptional).Take(keep));
        return [.. older.Except(retained.Select(static index => index.Step)).Except(ListPermanent(steps))];
    }

    /// <summary>Lists the first checkpoint at or after each multiple of <see cref="CheckpointOptions.KeepEvery"/>.</summary>
    private IEnumerable<long> ListPermanent(long[] steps)
    {
        if (options.KeepEvery is not { } every) yield break;
        foreach (IGrouping<long, long> period in steps.Order().GroupBy(step => step / every))
        {
            long first = period.First();
            if (first % every == 0) yield return first;
            if (period.Key == 0) continue;
            if (period.Count() == 1) yield return first;
            else if (ReadUsable(period).FirstOrDefault(static index => !index.IsNonFinite) is { } finite) yield return finite.Step;
        }
    }

    /// <summary>Lists the old incomplete folders, and the automatic checkpoints that are unusable or too close together.</summary>
    private List<long> ListExpiredByAge(long[] steps)
    {
        List<long> expired = [];
        List<CheckpointIndex> history = [];
        foreach (long step in steps)
        {
            CheckpointIndex? index = folder.TryRead(step);
            if (index is null && history.Count >= MinRetained && !folder.IsCompleted(step)) expired.Add(step);
            if (index is not { IsAutomatic: true }) continue;
            if (!index.IsNonFinite && !folder.IsSuperseded(step)) history.Add(index);
            else if (step != steps[0]) expired.Add(step);
        }

        return [.. expired, .. ThinOut(history)];
    }

    /// <summary>Removes checkpoints from a history, always the one that leaves the smallest gap, and returns their steps.</summary>
    private List<long> ThinOut(List<CheckpointIndex> history)
    {
        List<long> removed = [];
        if (history.Count <= MinRetained) return removed;
        long bytes = history.Sum(static index => index.Bytes);
        double allowedBytes = folder.Storage.MeasureFreeBytes() is { } free ? MaxDiskFraction * (free + bytes) : double.PositiveInfinity;
        while (true)
        {
            int[] candidates = [.. Enumerable.Range(0, history.Count).Skip(MinRetained).Where(index => !history[index].PrecedesDecay)];
            if (candidates.Length == 0) return removed;
            int position = candidates.MinBy(index => MeasureGap(history, index));
            bool isNeeded = MeasureGap(history, position) > MaxAgeRatio;
            if (isNeeded && bytes <= allowedBytes) return removed;
            if (isNeeded) WarnOfDisk(allowedBytes);
            removed.Add(history[position].Step);
            bytes -= history[position].Bytes;
            history.RemoveAt(position);
        }
    }

    private void WarnOfDisk(double allowedBytes)
    {
        if (hasWarnedOfDisk) return;
        hasWarnedOfDisk = true;
        options.Warn(
            $"{folder.Storage.Name} keeps fewer old checkpoints than usual, because a quarter of the free disk space is only "
            + $"{Quantity.FormatBytes(allowedBytes)}, so a rollback may lose more steps: free some space, or use --checkpoint-dir");
    }

    private IEnumerable<CheckpointIndex> ReadUsable(IEnumerable<long> steps) =>
        steps.Where(step => !folder.IsSuperseded(step)).Select(folder.TryRead).OfType<CheckpointIndex>();
}
