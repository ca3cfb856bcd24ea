using Skein.Training.LibTorch.Cuda;
using static TorchSharp.torch;

namespace Skein.Training.Backends.Nccl;

/// <summary>One call in an <see cref="NcclQueue"/>.</summary>
/// <param name="group">The ranks of the communicator.</param>
/// <param name="device">This rank's GPU.</param>
/// <param name="call">The call; null for the creation of the communicator.</param>
internal sealed class NcclTransfer(ProcessGroup group, int device, TensorCall? call) : ITransfer
{
    // Read now, because the caller may dispose its tensors before the watchdog describes the call.
    private readonly (ScalarType? Type, long? Count) size = (call?.Input.dtype, call?.Input.numel());

    // LibTorch's allocator would reuse freed memory on the compute stream, whether or not NCCL's stream is done with it.
    private readonly Tensor? input = call?.Input.alias().DetachFromDisposeScope(), output = call?.Output.alias().DetachFromDisposeScope();
    private readonly TensorCall? call = call;

    /// <summary>Recorded after the call; null until NCCL has enqueued it. An aborted call completes it too.</summary>
    public CudaEvent? Done { get; set; }

    /// <summary>What to do if the call never ends.</summary>
    public required string TimeoutRemedy { get; init; }

    public bool IsCompleted { get; private set; }

    /// <summary>The global ranks that the call needs.</summary>
    public IEnumerable<int> Peers =>
        call?.Peer is { } peer ? [group.Members[peer]] : group.Members.Where((_, rank) => rank != group.Rank);

    public void Wait()
    {
        Abandon();
        group.Communicator.ThrowIfFailed();
    }

    public void Abandon()
    {
        if (!IsCompleted) CudaStream.Current(device).Wait(Done!);
        ReleaseTensors();
    }

    /// <summary>Frees what the call held, once it has ended on the GPU.</summary>
    public void Retire()
    {
        IsCompleted = true;
        Done?.Dispose();
        ReleaseTensors();
    }

    public override string ToString() => call is { } made
        ? $"NCCL {made.Kind}({size.Type}[{size.Count}]{(made.Reduces ? $", {made.Operation}" : "")}) in group {group.Name}"
        : $"NCCL's initialization of group {group.Name}";

    private void ReleaseTensors()
    {
        input?.Dispose();
        output?.Dispose();
    }
}
