using Skein.ParameterServer;
using Skein.Training.Checkpointing;
using Skein.Training.Compatibility;
using Skein.Training.Data;

namespace Skein.Training;

/// <content>Checkpoints as release 3c5282c stored and configured them.</content>
public partial class Trainer<TBatch>
{
    private CheckpointOptions? ofJob;

    private JobSettings? Job => (Strategy as ParameterServerStrategy)?.Settings ?? (Strategy as HostAggregatedServers)?.Settings;

    /// <summary>Applies the checkpoint settings of a parameter-server job, unless this trainer saves or resumes by itself.</summary>
    private CheckpointOptions? WithSettingsOfJob(CheckpointOptions? own)
    {
        if (ofJob is not null) return ofJob;
        if (own is { Resumes: true } or { EverySteps: not null } || Job is not { CheckpointDirectory: { } directory } job) return own;
        // A worker that joins a running job takes the servers' parameters.
        if (job.Elastic && Strategy.Rank >= job.Workers) return own;
        return ofJob = (own ?? new CheckpointOptions(directory)) with
        {
            Storage = new FolderStorage(directory),
            EverySteps = job.CheckpointEvery > 0 ? job.CheckpointEvery : null,
            Resume = job.Restore,
        };
    }

    /// <summary>Migrates the folder to resume from, before a strategy shards the model. The other ranks wait in its attachment.</summary>
    private void MigrateCheckpoints(int samples)
    {
        if (isPrepared || restoring is not null || Checkpoints is not { Resume: true } options || !Strategy.IsMain) return;
        int updatesPerStep = Job is { } job && !Consistency.Parse(job.Consistency).Synchronous ? job.Workers : 1;
        Checkpoint? migrated = CheckpointMigration.Run(
            options.Storage, model, updatesPerStep,
            steps => default(TrainingPosition).After(steps, new DistributedSampler(samples, BatchSize, 0, 1, Seed, Shuffle, DropLast)));
        if (migrated is null) return;
        options.Warn($"migrated the checkpoint of an earlier release in {options.Storage.Name} to {migrated.Name}");
    }
}
