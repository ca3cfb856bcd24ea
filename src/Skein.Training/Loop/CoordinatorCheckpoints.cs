using Skein.ParameterServer;
using Skein.Training.Checkpointing;
using Skein.Training.Strategies.ParameterServers;

namespace Skein.Training.Loop;

/// <summary>Applies the checkpoint options of <c>skein parameter-server coordinate</c> to the trainers of the job's workers.</summary>
internal static class CoordinatorCheckpoints
{
    /// <summary>Returns the coordinator's checkpoint options; null if it has none, or the trainer saves or resumes by itself.</summary>
    public static CheckpointOptions? Find(Strategy strategy, CheckpointOptions? ofTrainer)
    {
        if (ofTrainer is { Resumes: true } or { EverySteps: not null }) return null;
        if (FindJob(strategy) is not { CheckpointDirectory: { } directory } job) return null;
        // A worker that joins a running job takes the servers' parameters.
        if (job.Elastic && strategy.Rank >= job.Workers) return null;
        return (ofTrainer ?? new CheckpointOptions(directory)) with
        {
            Storage = new FolderStorage(directory),
            EverySteps = job.CheckpointEvery > 0 ? job.CheckpointEvery : null,
            Resume = job.Restore,
        };
    }

    /// <summary>Returns the settings of the strategy's coordinator; null without parameter servers.</summary>
    public static JobSettings? FindJob(Strategy strategy) =>
        (strategy as ParameterServerStrategy)?.Settings ?? (strategy as HostAggregatedServers)?.Settings;
}
