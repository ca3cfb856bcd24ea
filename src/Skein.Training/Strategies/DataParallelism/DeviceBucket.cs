using Skein.Training.Backends;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>
/// A gradient bucket on a GPU, or one that is too large for a shared-memory buffer. Every bucket has a "tail": a flag for each parameter
/// that has a gradient, and then the step's loss, weight and stop request. Here the tail stays on the host and is all-reduced separately,
/// so that reading it never waits for the device.
/// </summary>
internal sealed class DeviceBucket : GradientBucket
{
    private readonly TensorBackend backend;
    private readonly Tensor gradients;
    private readonly float[] tail;
    private ITransfer? pending;
    private CollectiveHandle? pendingTail;

    public DeviceBucket(ProcessGroup group, IReadOnlyList<NamedParameter> parameters) : base(parameters, padded: true)
    {
        Tensor first = parameters[0].Parameter;
        backend = TensorBackend.Of(group, first.device);
        gradients = zeros(FlagsOffset, first.dtype, first.device).DetachFromDisposeScope();
        tail = new float[parameters.Count + ScalarCount];
        PlaceSlots(gradients);
    }

    public override bool CarriesScalars => true;

    private protected override float this[long index]
    {
        get => tail[index - FlagsOffset];
        set => tail[index - FlagsOffset] = value;
    }

    // Always in the background: the device can fill the next bucket meanwhile.
    public override void AllReduce(bool inBackground)
    {
        if (Rounded is { } rounded) rounded.StartAverage();
        else pending = backend.Start(TensorCall.AllReduce(gradients, ReduceOperation.Average));
        pendingTail = backend.Group.AllReduceAsync(tail.AsMemory(), ReduceOperation.Average);
    }

    public override void Wait()
    {
        pending?.Wait();
        pending = null;
        Rounded?.Wait();
        pendingTail!.Wait();
    }

    public override void Dispose()
    {
        pending?.Abandon();
        base.Dispose();
        gradients.Dispose();
    }

    private protected override RoundedGradients CreateRounded() => new(backend, gradients, tailLength: 0);
}
