using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The safeguards for NCCL, whose calls return before they have succeeded.</content>
public abstract partial class Strategy
{
    // A forward pass updates running statistics, perhaps from an aborted collective, and an elastic job would resume with them.
    private Tensor[] runningStatistics = [], savedStatistics = [];

    /// <inheritdoc cref="NcclBackend.Confirm(IReadOnlyList{ProcessGroup})"/>
    internal void ConfirmCollectives() => NcclBackend.Confirm(Others.Groups);

    /// <summary>Creates and tests the communicators, if the job has chosen NCCL.</summary>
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
        _ = TensorBackend.Of(group, model.parameters().FirstOrDefault()?.device ?? CPU);
        if (group.Communicator.Options.Elastic is null || NestedStrategy is not null) return;
        runningStatistics =
        [
            .. model.named_buffers()
                .Where(static entry => entry.name.Split('.')[^1] is "running_mean" or "running_var" or "num_batches_tracked")
                .Select(static entry => entry.buffer),
        ];
        savedStatistics = Array.ConvertAll(runningStatistics, static buffer => empty_like(buffer).DetachFromDisposeScope());
    }
}
