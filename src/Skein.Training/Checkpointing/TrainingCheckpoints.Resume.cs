using Skein.Training.Checkpointing.Transfer;
using Skein.Training.Migrations;
using Skein.Training.Strategies.LocalUpdates;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <content>
/// Resumes a run in three calls: <see cref="FindCheckpointToResume"/>, <see cref="Restore"/> and <see cref="ReleaseResumedCheckpoint"/>.
/// The checkpoint is either the latest in this run's storage, or a "named" one (<see cref="CheckpointOptions.ResumeFrom"/>), which may
/// belong to this run or to another. A "successor" is an instance that continues an elastic job after its ranks have changed. It skips the
/// checks and records that the job has made at its start.
/// </content>
public sealed partial class TrainingCheckpoints
{
    private Checkpoint? resumedCheckpoint;

    // The step of the resumed checkpoint, if that is in the storage that this run saves to. Null if it came from another run.
    private long? resumedStepInStorage;

    // Whether the resumed checkpoint is the one that CheckpointOptions.ResumeFrom names, instead of the run's latest.
    private bool isResumeFromNamed;

    /// <summary>The latest step that is known to be in this run's storage, written or resumed from.</summary>
    internal long? StoredStep => Latest ?? resumedStepInStorage;

    /// <summary>Finds the checkpoint to resume from, and checks that it fits this job; null if there is none. Collective.</summary>
    internal Checkpoint? FindCheckpointToResume()
    {
        ResumePoint? point = new ResumeSearch(options, strategy, groups, relay).Find(isSuccessor, Order);
        if (point is null)
        {
            if (strategy.IsMain) options.Report(new ResumeResult(options.Storage.Name, null));
            return null;
        }

        // Hosts that share no disk may have stored their ranks' per-rank state outside the checkpoint.
        var hostCopies = HostCopies.Create(strategy, point.IsNamed ? options.ResumeFrom!.Storage : options.Storage, options.Warn);
        resumedCheckpoint = hostCopies?.AddRankState(point.Checkpoint) ?? point.Checkpoint;
        isResumeFromNamed = point.IsNamed;
        ResumedFrom = resumedCheckpoint.Index.Step;
        runStart = options.Clock.GetUtcNow().AddSeconds(-resumedCheckpoint.Index.TrainedSeconds);
        bool isInRunStorage = !point.IsNamed || options.ResumeFrom!.IsIn(options.Storage);
        if (isInRunStorage) lastSavedStep = resumedStepInStorage = ResumedFrom;

        // Check that this job has the data and the options that the checkpoint was trained with. Order describes this job's samples.
        ProgramCheckpoints.CheckData(resumedCheckpoint, Order, isJob: options.Job is not null);
        Order?.CheckPreprocessing(resumedCheckpoint);
        // Naming another run's checkpoint is a way to continue training on other rows, so that only gets a warning.
        if (resumedStepInStorage is not null) Order?.CheckRows(resumedCheckpoint);
        string? changedOptions = isSuccessor ? null : options.Job?.CheckResume(point);
        if (changedOptions is not null && strategy.IsMain) options.Warn(changedOptions);
        return resumedCheckpoint;
    }

    /// <summary>Copies a saved state into this rank's tensors, like <c>load_state_dict</c>. Collective.</summary>
    /// <param name="state">The state of the resumed checkpoint, or one in memory, such as that of an elastic job's survivors.</param>
    /// <param name="parts">This rank's shards and copies of the state tensors.</param>
    /// <param name="model">The model, attached to the strategy.</param>
    internal void Restore(TrainingState state, IReadOnlyList<StateTensor> parts, nn.Module model)
    {
        bool isOfCheckpoint = resumedCheckpoint?.State == state;
        try
        {
            IReadOnlySet<string> restoredNames = LearnedState.Restore(state, parts, strategy, model);
            if (strategy.IsMain && isOfCheckpoint) RecordResume(resumedCheckpoint!, model, restoredNames);
        }
        catch (InvalidDataException error) when (isOfCheckpoint && resumedStepInStorage is not null && LearnedState.IsMismatch(error))
        {
            // A cluster's job resumes without being asked to, so its user may not know of the checkpoint.
            throw new InvalidDataException(
                $"cannot resume from {options.Storage.Name}: {error.Message}. To start a new run, choose another --run-dir", error);
        }
    }

    /// <summary>Frees the checkpoint's tensors that this rank has received from other hosts. Call it once all state is restored.</summary>
    internal void ReleaseResumedCheckpoint()
    {
        StateMemory.Release(resumedCheckpoint?.State.InMemory ?? [], retained: []);
        resumedCheckpoint = null;
    }

    /// <summary>
    /// Counts an error in training against the resumed checkpoint, which may have caused it. Resuming skips a checkpoint after two such
    /// crashes. A process that is killed counts none.
    /// </summary>
    internal void CountCrash()
    {
        isLoopRunning = false;
        // A LocalSgdDriver only coordinates remote workers, and their failures must not make later resumes skip the checkpoint.
        if (!strategy.IsMain || strategy is LocalSgdDriver || resumedStepInStorage is not { } step) return;
        try
        {
            folder.CountCrash(step);
        }
        catch (IOException)
        {
            // The crash is the error to report.
        }
    }

    /// <summary>Reports the resume to the user. Resuming from a named checkpoint of the same run is recorded as a rollback.</summary>
    private void RecordResume(Checkpoint checkpoint, nn.Module model, IReadOnlySet<string> restoredNames)
    {
        options.Report(new ResumeResult(checkpoint.Name, checkpoint.Index.Step));
        if (ResumeNotice.Describe(checkpoint.Index, StrategyName, strategy, model, restoredNames) is { } notice) options.Warn(notice);
        if (resumedStepInStorage is null) return;
        if (isResumeFromNamed) new RunHistory(options).RollBackTo(checkpoint.Index.Step);
        else if (!isSuccessor) new RunHistory(options).ContinueFrom(checkpoint.Index);
    }
}
