using Skein.ParameterServer;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Compatibility;

/// <summary>Checkpoints as release 3c5282c stored and configured them.</summary>
internal static class ReleasedCheckpoints
{
    /// <summary>Returns the checkpoint settings of a parameter-server job; null if it has none, or the trainer has its own.</summary>
    public static CheckpointOptions? OfJob(Strategy strategy, CheckpointOptions? own)
    {
        if (own is { Resumes: true } or { EverySteps: not null }) return null;
        if (JobOf(strategy) is not { CheckpointDirectory: { } directory } job) return null;
        // A worker that joins a running job takes the servers' parameters.
        if (job.Elastic && strategy.Rank >= job.Workers) return null;
        return (own ?? new CheckpointOptions(directory)) with
        {
            Storage = new FolderStorage(directory),
            EverySteps = job.CheckpointEvery > 0 ? job.CheckpointEvery : null,
            Resume = job.Restore,
        };
    }

    /// <summary>Migrates the folder to resume from, before a strategy shards the model. The other ranks wait in its attachment.</summary>
    public static void Migrate(CheckpointOptions? options, Strategy strategy, nn.Module model, Func<DistributedSampler> sampler)
    {
        if (options is not { Resume: true } || !strategy.IsMain) return;
        int updatesPerStep = JobOf(strategy) is { } job && !Consistency.Parse(job.Consistency).Synchronous ? job.Workers : 1;
        Checkpoint? migrated = CheckpointMigration.Run(
            options.Storage, model, updatesPerStep, steps => default(TrainingPosition).After(steps, sampler()));
        if (migrated is null) return;
        options.Warn($"migrated the checkpoint of an earlier release in {options.Storage.Name} to {migrated.Name}");
    }

    private static JobSettings? JobOf(Strategy strategy) =>
        (strategy as ParameterServerStrategy)?.Settings ?? (strategy as HostAggregatedServers)?.Settings;
}
