using Skein.Core.Notices;
using Skein.Training.Data;
using Skein.Training.Strategies;

namespace Skein.Training.Loop.Sharing;

/// <summary>
/// Checks that asynchronous workers can take their batches from one shared queue. They need the same data, or the fastest worker's data
/// would dominate the model. They need the same steps and checkpoint schedule, or their barriers would not match.
/// </summary>
internal static class SharedSetup
{
    private const string Difference = "the ranks differ in their data, batch size, number of steps, validation or checkpoint schedule";

    /// <summary>Returns whether all ranks have the same setup, and warns if not. Collective.</summary>
    /// <exception cref="InvalidOperationException">The setups differ, and the fit validates.</exception>
    public static bool CompareSetups<TBatch>(IStepQueue queue, Trainer<TBatch> trainer, Dataset<TBatch> data, int epochs)
    {
        object?[] setup =
        [
            data.Count, data.Digest(), trainer.BatchSize, trainer.DropLast, trainer.MaxSteps, epochs,
            trainer.Checkpoints is null, trainer.Checkpoints?.EverySteps,
            trainer.Validation?.Data.Count, trainer.Validation?.EverySteps, trainer.Validation?.KeepBest,
        ];
        if (queue.IsSetupEqualOnAllRanks(string.Join('\n', setup))) return true;
        if (trainer.Validation is not null)
        {
            throw new InvalidOperationException($"{Difference}, so they cannot validate: use the same data and settings on every rank");
        }

        trainer.Strategy.LoopCheck.Warn($"{Difference}, so each trains its own steps: make them equal to let faster ranks train more");
        return false;
    }

    /// <summary>Returns rank 0's step limit. Workers that are started separately may have a different limit, or none. Collective.</summary>
    public static long BroadcastStepLimit(Strategy strategy, long? local)
    {
        long limit = strategy.Others.BroadcastFromFirst(local ?? long.MaxValue);
        if (local is null || local == limit) return limit;
        NoticeLog.Raise(NoticeCode.UnusedOption,
            $"the limit of {local} steps on worker {strategy.Rank} has no effect, because the job's steps are shared: set it on worker 0");
        return limit;
    }
}
