using Skein.Training.Data;

namespace Skein.Training.Elastic;

/// <summary>The one fit of a <see cref="Trainer{TBatch}"/> that was created for the current set of ranks.</summary>
/// <param name="trainer">A new trainer.</param>
/// <param name="data">The training samples.</param>
/// <param name="epochs">The number of epochs from the start of the run.</param>
/// <param name="release">Frees the trainer's strategy and model.</param>
internal sealed class TrainerFit<TBatch>(Trainer<TBatch> trainer, Dataset<TBatch> data, int epochs, Func<ValueTask> release)
    : SupervisedTrainer(trainer.Core)
{
    /// <summary>The report of the whole fit; null until it has finished.</summary>
    public TrainingReport? Report { get; private set; }

    public override async Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken)
    {
        Connect(supervision);
        if (supervision.Log is not null) trainer.Core.Resume(supervision.State);
        if (await trainer.FitUntilResizeAsync(data, epochs, cancellationToken).ConfigureAwait(false) is not { } report) return false;
        Report = supervision.Log?.CompleteReport(report) ?? report;
        return true;
    }

    protected override ValueTask ReleaseAsync() => release();
}
