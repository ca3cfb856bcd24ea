using Skein.Training.Loop.Balancing;
using Skein.Workloads.Recovery;

namespace Skein.Jobs.Workers;

/// <summary>Connects <see cref="JobSpec.Balance"/> to a worker's trainer.</summary>
/// <remarks>
/// <para>
/// Balancing needs one network and a dataset that all ranks share. It starts by itself only if the hosts' speeds clearly differ, and never
/// with <c>--deterministic</c>. The folds of <c>--folds</c> are not balanced, and <c>SyncBatchNorm</c> hides a slow worker. The losses are
/// those of equal shares, apart from batch norm, dropout and the last bits, which <c>skein replay</c> repeats.
/// </para>
/// <para>
/// With divided data, a slow worker lends some of its rows or images to faster workers, which keep them in the cache's folder. If that disk
/// is full, balancing stops with a note.
/// </para>
/// <para>
/// A fast GPU gets more samples, and therefore needs more memory; raise <c>--gradient-accumulation</c> if it runs out. Jobs with
/// <c>--local-data</c> are never balanced.
/// </para>
/// </remarks>
internal static class WorkerBalance
{
    /// <summary>Returns whether the worker's trainer balances the batch. Collective.</summary>
    public static BalanceMode ChooseMode(Worker worker)
    {
        JobSpec spec = worker.Options.Spec;
        if (worker.Group is not { WorldSize: > 1 } group || spec.RequestedBalance == false) return BalanceMode.Off;
        if (spec.Balance) return BalanceMode.Requested;
        // Timing changes a network's last bits, so it needs a job that has left its distribution to Skein.
        if (spec.Strategy is not (null or AutoTraining.Auto) || BalanceSettings.FindObstacle(spec) is not null) return BalanceMode.Off;
        int workersPerHost = FitPlacement.CountWorkersPerHost(worker, group);
        if (workersPerHost >= group.WorldSize) return BalanceMode.Off;
        // Only the hosts with GPUs may have the option.
        bool[] areDeterministic = SharedReading.Of(group).Concat(spec.Deterministic);
        return areDeterministic.Contains(true) ? BalanceMode.Off : BalanceMode.Automatic;
    }

    /// <summary>Returns the mover of the worker's training rows; null unless they are divided and can move.</summary>
    public static RowLoans? CreateLoans(Worker worker) =>
        RowLoans.CanMove(worker.Data) ? new RowLoans(worker.Data, SharedReading.Of(worker.Group), DataCache.Default.Folder) : null;

    /// <summary>Returns each rank's fraction of the batch; null if the strategy has no such shares.</summary>
    public static double[]? ListShares(Worker worker, Trainer trainer)
    {
        if (!trainer.Strategy.Traits.AcceptsUnequalBatches) return null;
        double[] fractions = trainer.Core.Balancer.ComputeFractions();
        // The ranks that do not fit have no share.
        Array.Resize(ref fractions, worker.Everyone?.WorldSize ?? 1);
        return fractions;
    }
}
