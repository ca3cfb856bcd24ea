using Skein.Core;
using Skein.Training.Checkpointing;
using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// A worker's part in checkpoints. The servers hold the parameters and the optimizer's state, so a save pulls that state from them, and a
/// resume pushes it to them. The field <c>served</c> does these transfers, and <c>member</c> is this worker's membership in the job.
/// After the job has failed, a worker "salvages": it fetches the servers' full state, to write a last checkpoint alone.
/// </content>
public sealed partial class ParameterServerStrategy
{
    bool IServedModel.IsSalvaged => served.IsSalvaged;

    int IServedModel.Workers => Settings.Workers;

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) =>
    [
        // The buffers are saved unsharded, so that all workers resume with those of worker 0.
        .. base.State(model).Select(static part => part with { Placement = new(TensorSlice.Whole(part.Placement.Slice.Shape)) }),
        .. ListResiduals(),
    ];

    /// <summary>Lists the error-feedback residuals of compressed pushes. Only worker 0's are saved.</summary>
    internal IEnumerable<StateTensor> ListResiduals() => served.ListResiduals();

    IEnumerable<StateTensor> IServedModel.PullState() => served.PullState();

    void IServedModel.PushState(TrainingState saved) => member.FailOnError(() => served.PushState(saved));

    void IServedModel.Salvage(Exception cause, Action<string> warn)
    {
        // SavesLast is false if the job is elastic and continues without this worker.
        if (served.IsSalvaged || !member.SavesLast) return;
        WorkerEvents.Report(WorkerEventKind.Saving);
        // Fail the job, unless it has failed already, so that the other workers stop pushing.
        if (coordinator.View.Failure is null) member.Fail(cause.Message);
        served.Salvage(warn);
    }

    /// <summary>
    /// Tells the launcher, as soon as the job has failed, that this worker is going to save. The launcher waits only for announced saves,
    /// and this worker may be in the middle of a long step.
    /// </summary>
    private void AnnounceSalvage()
    {
        if (IsFitting && coordinator.View.Failure is not null && member.SavesLast) WorkerEvents.Report(WorkerEventKind.Saving);
    }
}
