using Skein.Training.Backends;
using Skein.Training.Backends.Nccl;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// The safeguards for NCCL, whose collectives are only enqueued on a GPU, and so can fail after their calls have returned.
/// </content>
public abstract partial class Strategy
{
    // Batch norm's buffers, and their values before the step. A forward pass may update them with the output of an aborted collective, so a
    // failed step restores them before an elastic job resumes.
    private Tensor[] runningStatistics = [], savedStatistics = [];

    /// <inheritdoc cref="NcclBackend.Confirm(IReadOnlyList{ProcessGroup})"/>
    internal void ConfirmCollectives() => NcclBackend.Confirm(Others.Groups);

    /// <summary>Creates and tests the NCCL communicators when the model is first attached, if the job uses NCCL.</summary>
    private void ConnectNccl(nn.Module model)
    {
        if (Others.Groups is not [{ Backend: CollectiveBackend.Nccl } group, ..]) return;
        if (!Traits.AcceptsNccl)
        {
            throw new NotSupportedException(
                $"{(Traits.CompressesGradients ? "gradient compression" : GetType().Name)} cannot use NCCL: use the host backend");
        }

        if (this.model is not null) return;
        ModelParameters.CheckOneDevice(model, "NCCL");
        // The first use of a backend creates its communicator.
        _ = TensorBackend.Of(group, model.parameters().FirstOrDefault()?.device ?? CPU);

        // Only an elastic job continues after a failed step.
        if (group.Communicator.Options.Elastic is null || NestedStrategy is not null) return;
        runningStatistics =
        [
            .. model.named_buffers()
                .Where(static entry => entry.name.Split('.')[^1] is "running_mean" or "running_var" or "num_batches_tracked")
                .Select(static entry => entry.buffer),
        ];
        savedStatistics = Array.ConvertAll(runningStatistics, static buffer => empty_like(buffer).DetachFromDisposeScope());
    }

    private void SaveRunningStatistics()
    {
        if (runningStatistics.Length > 0) Foreach.Copy(savedStatistics, runningStatistics);
    }

    private void RestoreRunningStatistics()
    {
        if (runningStatistics.Length > 0) Foreach.Copy(runningStatistics, savedStatistics);
    }
}
