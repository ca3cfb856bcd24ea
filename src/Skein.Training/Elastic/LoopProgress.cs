using System.Collections.Concurrent;
using Skein.Collectives;

namespace Skein.Training.Elastic;

/// <summary>
/// Records in the job's key-value store that an <see cref="ElasticGroup"/> has trained. The store outlives the workers, so restarted
/// workers can tell a job that has lost its model from a new one.
/// </summary>
internal sealed class LoopProgress
{
    // The processes that have already created an ElasticGroup. Only the first is checked, because a process that trains several models in
    // turn starts each from step 0 without having lost anything.
    private static readonly ConcurrentDictionary<(string Job, int Process, int Restarts), bool> Joined = new();

    private long recordedGeneration = -1;

    /// <summary>The write to the store that may still be under way.</summary>
    public Task PendingWrite { get; private set; } = Task.CompletedTask;

    /// <summary>Warns if the job had trained before, but none of the ranks that this process first joins has its state.</summary>
    public static void CheckStart(ProcessGroup group, Strategy strategy, bool hasState)
    {
        if (group.Communicator is not { Options.Elastic: not null, Store: { } store } job) return;
        bool isFirstLoop = Joined.TryAdd((job.Options.JobId, job.Processes[group.Rank], job.Options.Restarts), true);
        if (hasState || !isFirstLoop || group.Generation == 0 || group.Rank != 0) return;
        long generations = store.AddAsync(KeyOf(group), 0).Block();
        if (generations == 0) return;
        strategy.LoopCheck.Warn(
            $"every rank that had the trained model has ended, so the job starts again from step 0: {nameof(ElasticGroup)} recovers only "
            + "from a failure during Step, not during another collective such as Gather; use DistributedLoop, with checkpoints");
    }

    /// <summary>Records the first step after each membership change, without waiting for the store.</summary>
    public void EndStep(ProcessGroup group)
    {
        if (recordedGeneration == group.Generation || group.Rank != 0) return;
        recordedGeneration = group.Generation;
        PendingWrite = RecordTrainedAsync(group);
    }

    private static string KeyOf(ProcessGroup group) => $"{group.Communicator.Options.JobId}/trained-generations";

    private static async Task RecordTrainedAsync(ProcessGroup group)
    {
        if (group.Communicator is not { Options.Elastic: not null, Store: { } store }) return;
        try
        {
            await store.AddAsync(KeyOf(group), 1).ConfigureAwait(false);
        }
        catch (Exception error) when (error is SkeinException or ObjectDisposedException)
        {
            // The step has succeeded, and the next rendezvous reports a store that is gone.
        }
    }
}
