using Skein.Core.Units;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Deletes the checkpoints that a run no longer needs, after each new one is complete. There are two policies, by count and by age, which
/// apply to every kind of job and storage.
/// </summary>
/// <remarks>
/// <para>
/// By count (<see cref="CheckpointOptions.Keep"/>): the latest K stay, as with torchtitan's <c>keep_latest_k</c>.
/// </para>
/// <para>
/// By age (the default): a checkpoint is deleted once its older neighbour is at most twice as old as its newer one. Of the ages 2, 3 and 4
/// hours, the middle one goes. Any moment N hours ago is then preceded by a checkpoint of at most 2N hours ago, and a week of training
/// leaves at most 20 checkpoints. When they exceed a quarter of the available disk space, Skein warns and leaves wider gaps; a bucket has
/// no size limit. The latest two and the one before the learning rate's decay always stay.
/// </para>
/// <para>
/// Only "automatic" checkpoints are deleted by age: those of the default interval, and those after a signal or a failure in a job without a
/// schedule. One that SIGUSR1 requests stays. A checkpoint is "superseded" if it is damaged, or a rollback or a new run has left it
/// behind, "usable" if it is intact and not superseded, and "finite" if its weights have no NaN or infinity.
/// </para>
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
        // The latest step comes first, here and in the lists of checkpoints below.
        long[] steps = [.. folder.Steps().Where(step => step <= latest.Step)];
        List<long> expired = options.Keep is { } keep ? ListExpiredByCount(steps, keep) : ListExpiredByAge(steps);
        foreach (long step in expired)
        {
            bool isBetterThanLatest = latest.IsNonFinite && folder.TryRead(step) is { IsNonFinite: false };
            if (!isBetterThanLatest) folder.Delete(step);
        }
    }

    /// <summary>
    /// Lists the steps before the latest <paramref name="keep"/> usable checkpoints, except those that must stay for another reason.
    /// </summary>
    private List<long> ListExpiredByCount(long[] steps, int keep)
    {
        // Each check reads an index, possibly from an object store, and a run may have thousands of permanent checkpoints.
        if (steps.Length <= keep) return [];
        CheckpointIndex[] latest = [.. ReadUsable(steps).Take(keep)];
        if (latest.Length < keep) return [];
        long[] older = Array.FindAll(steps, step => step < latest[^1].Step);

        // The latest finite checkpoints stay, so that a run that has diverged does not delete all of its good ones.
        IEnumerable<CheckpointIndex> finite = latest.Concat(ReadUsable(older)).Where(static index => !index.IsNonFinite);
        List<CheckpointIndex> retained = [.. finite.Take(keep)];
        // The default interval of a job on one host writes "optional" checkpoints, which must not displace the others.
        if (options.IsIntervalOptional) retained.AddRange(finite.Where(static index => !index.IsOptional).Take(keep));
        return [.. older.Except(retained.Select(static index => index.Step)).Except(ListPermanent(steps))];
    }

    /// <summary>
    /// Lists the checkpoints that stay for good: the first at or after each multiple of <see cref="CheckpointOptions.KeepEvery"/>.
    /// </summary>
    private IEnumerable<long> ListPermanent(long[] steps)
    {
        if (options.KeepEvery is not { } every) yield break;
        foreach (IGrouping<long, long> period in steps.Order().GroupBy(step => step / every))
        {
            long first = period.First();
            if (first % every == 0) yield return first;
            // Period 0 comes before the first multiple. A later period retains its first finite checkpoint. If it has only one, that one
            // stays without a request for its index.
            if (period.Key == 0) continue;
            if (period.Count() == 1) yield return first;
            else if (ReadUsable(period).FirstOrDefault(static index => !index.IsNonFinite) is { } finite) yield return finite.Step;
        }
    }

    /// <summary>Lists the old incomplete folders, and the automatic checkpoints that are unusable or too close together.</summary>
    private List<long> ListExpiredByAge(long[] steps)
    {
        List<long> expired = [];
        // The automatic checkpoints that are worth resuming from.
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

    /// <summary>
    /// Removes checkpoints from a history, always the one that leaves the smallest gap, until all others are needed and fit on the disk.
    /// Returns the removed steps.
    /// </summary>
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
