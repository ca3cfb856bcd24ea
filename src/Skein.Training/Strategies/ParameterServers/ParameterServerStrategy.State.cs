using Skein.Core;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// The state for checkpoints. That includes salvaging: fetching the servers' state for a last checkpoint after the job has failed.
/// </content>
public sealed partial class ParameterServerStrategy
{
    bool IServedModel.IsSalvaged => served.IsSalvaged;

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) =>
    [
        // The buffers are saved unsharded, so that all workers resume with those of worker 0.
        .. base.State(model).Select(static part => part with { Placement = new(TensorSlice.Whole(part.Placement.Slice.Shape)) }),
        .. ListResiduals(),
    ];

    /// <inheritdoc cref="ServedParameters.ListResiduals"/>
    internal IEnumerable<StateTensor> ListResiduals() => served.ListResiduals();

    IEnumerable<StateTensor> IServedModel.PullState() => served.PullState();

    void IServedModel.PushState(TrainingState saved) => member.FailOnError(() =>
    {
        served.PushState(saved);
        NoteResumed(saved);
    });

    void IServedModel.Salvage(Exception cause, Action<string> warn)
    {
        if (served.IsSalvaged || !member.SavesLast) return;
        WorkerEvents.Report(WorkerEventKind.Saving);
        // The other workers must stop pushing.
        if (coordinator.View.Failure is null) member.Fail(cause.Message);
        served.Salvage(warn);
    }

    // The launcher of a failed job waits only for announced saves, and this worker may be in the middle of a long step.
    private void AnnounceSalvage()
    {
        if (IsFitting && coordinator.View.Failure is not null && member.SavesLast) WorkerEvents.Report(WorkerEventKind.Saving);
    }
}
