using Skein.Collectives.Primitives;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>
/// A gradient bucket whose all-reduce is compressed. Besides the gradients, a bucket has a <em>tail</em>: a flag for each parameter that
/// has a gradient, and the step's scalars, such as the loss. The tail must stay exact, so it is a separate array here, which
/// <see cref="CompressionHook"/> all-reduces without compression.
/// </summary>
internal sealed class CompressedBucket : GradientBucket
{
    private readonly TaskScheduler inOrder;
    private readonly StagedBuffer<float> buffer;
    private readonly float[] tail;
    // For each parameter, whether any rank has used it in any step so far.
    private readonly bool[] wasEverUsed;
    private Task? pending;

    /// <param name="group">The data-parallel ranks.</param>
    /// <param name="parameters">The bucket's float32 parameters, all on one device.</param>
    /// <param name="spec">The compression method, which must not be <c>auto</c>.</param>
    /// <param name="options">The other compression settings, such as the warm-up.</param>
    /// <param name="index">The bucket's number.</param>
    /// <param name="inOrder">The scheduler that runs the background all-reduces of this group, one after the other.</param>
    public CompressedBucket(
        ProcessGroup group, IReadOnlyList<NamedParameter> parameters, CompressionSpec spec, CompressionOptions options, int index,
        TaskScheduler inOrder)
        // No padding: a codec that cannot encode zero, such as a sign, would give the padding a gradient.
        : base(parameters, padded: false)
    {
        Parameter first = parameters[0].Parameter;
        if (first.dtype != ScalarType.Float32)
        {
            throw new NotSupportedException(
                $"parameter '{parameters[0].Name}' is {first.dtype}, but gradient compression requires Float32");
        }

        // FlagsOffset, where an ordinary bucket's tail begins, is the number of gradient values.
        long max = VectorLimit.CountMaxValues(spec, options.WarmupSteps, group.WorldSize);
        if (FlagsOffset > max)
        {
            string remedy = parameters.Count > 1 ? "use smaller buckets" : "choose a stronger compression, or none";
            throw new NotSupportedException(
                $"the bucket of '{parameters[0].Name}' has {FlagsOffset:N0} values, but the limit of compression {spec} is {max:N0}: "
                + remedy);
        }

        this.inOrder = inOrder;
        buffer = new StagedBuffer<float>(group, (int)FlagsOffset, 0, ScalarType.Float32, first.device);
        tail = new float[parameters.Count + ScalarCount + 1];
        wasEverUsed = new bool[parameters.Count];
        PlaceSlots(buffer.Tensor);
        var places =
            Parameters.Zip(Offsets, static (parameter, offset) => ParameterSlot.Of(parameter.Name, offset, parameter.Parameter.shape));
        Average = new CompressedAverage(group, spec, options, places, (int)FlagsOffset, index);
    }

    public override bool CarriesScalars => true;

    /// <summary>The compressed all-reduce, with its error feedback.</summary>
    public CompressedAverage Average { get; }

    /// <summary>
    /// A used flag for each parameter, the step's scalars, and last a flag for non-finite gradients. Valid after <see cref="Wait"/>.
    /// </summary>
    public ReadOnlySpan<float> Tail => tail;

    /// <summary>True if the gradients of all ranks were finite; after <see cref="SetTail"/>.</summary>
    public bool IsFinite => tail[^1] == 0;

    private protected override float this[long index]
    {
        get => tail[index - FlagsOffset];
        set => tail[index - FlagsOffset] = value;
    }

    public override void AllReduce(bool inBackground)
    {
        buffer.ToHost();
        if (inBackground)
        {
            pending = Task.Factory.StartNew(RunAllReduce, CancellationToken.None, TaskCreationOptions.None, inOrder);
            // The exchange must start now, even if the backward pass occupies every core.
            Thread.Yield();
        }
        else
        {
            // Wait for the background all-reduces first, so that all ranks call the group in the same order.
            Task.Factory.StartNew(static () => { }, CancellationToken.None, TaskCreationOptions.None, inOrder).Wait();
            RunAllReduce();
        }
    }

    public override void Wait()
    {
        pending?.Block();
        pending = null;
        buffer.ToDevice();
    }

    public override void Dispose()
    {
        // After an error, the call may still use the buffer.
        if (pending is not null) Task.WaitAny(pending);
        base.Dispose();
        buffer.Dispose();
    }

    /// <summary>Returns the state to checkpoint, by parameter name: the compressor's residuals, and the used flags.</summary>
    public IEnumerable<StateTensor> State() =>
    [
        .. Average.State(),
        .. Parameters.Select((entry, index) => StateTensor.OfNumber(
            "compression.used", entry.Name, wasEverUsed[index] ? 1 : 0, Placement.Whole(), restored => wasEverUsed[index] = restored > 0)),
    ];

    /// <summary>Replaces <see cref="Tail"/> with its average over the ranks.</summary>
    public void SetTail(ReadOnlySpan<float> average)
    {
        average.CopyTo(tail);
        // Error feedback sends a parameter's residual in later steps, which may not use the parameter. So it stays flagged as used.
        for (int i = 0; i < wasEverUsed.Length; i++)
        {
            wasEverUsed[i] |= tail[i] > 0;
            tail[i] = wasEverUsed[i] ? 1 : 0;
        }
    }

    // Average returns false if this rank's gradients are not finite, which the tail's last element flags.
    private void RunAllReduce() => tail[^1] = Average.Average(buffer.Span) ? 0 : 1;
}
