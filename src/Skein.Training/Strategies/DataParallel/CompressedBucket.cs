using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A bucket whose average is compressed. Its owner averages the <see cref="Tail"/>, which must stay exact.
/// </summary>
internal sealed class CompressedBucket : GradientBucket
{
    private readonly TaskScheduler inOrder;
    private readonly StagedBuffer<float> buffer;
    private readonly float[] tail;
    private readonly bool[] used;
    private Task? pending;

    /// <param name="group">The ranks.</param>
    /// <param name="parameters">Of one device, Float32.</param>
    /// <param name="spec">The method; not auto.</param>
    /// <param name="options">What else compression does.</param>
    /// <param name="index">The bucket's number.</param>
    /// <param name="inOrder">Runs averages in the background, one after the other.</param>
    public CompressedBucket(
        ProcessGroup group, IReadOnlyList<NamedParameter> parameters, CompressionSpec spec, CompressionOptions options, int index,
        TaskScheduler inOrder)
        // A codec whose payload has no zero would give gradients to what lies in between.
        : base(parameters, padded: false)
    {
        Parameter first = parameters[0].Parameter;
        if (first.dtype != ScalarType.Float32)
        {
            throw new NotSupportedException(
                $"parameter '{parameters[0].Name}' is {first.dtype}, but gradient compression requires Float32");
        }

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
        used = new bool[parameters.Count];
        PlaceSlots(buffer.Tensor);
        var places =
            Parameters.Zip(Offsets, static (parameter, offset) => ParameterSlot.Of(parameter.Name, offset, parameter.Parameter.shape));
        Average = new CompressedAverage(group, spec, options, places, (int)FlagsOffset, index);
    }

    public override bool CarriesScalars => true;

    /// <summary>The compression.</summary>
    public CompressedAverage Average { get; }

    /// <summary>The flags and scalars, and whether this rank's gradients were finite; after <see cref="Wait"/>.</summary>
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
            pending = Task.Factory.StartNew(Run, CancellationToken.None, TaskCreationOptions.None, inOrder);
            // The exchange must start now, even if the backward pass occupies every core.
            Thread.Yield();
        }
        else
        {
            // Those in the background have to have made their calls before.
            Task.Factory.StartNew(static () => { }, CancellationToken.None, TaskCreationOptions.None, inOrder).Wait();
            Run();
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

    /// <summary>Returns what is kept between two steps, by the parameters' names.</summary>
    public IEnumerable<StateTensor> State() =>
    [
        .. Average.State(),
        .. Parameters.Select((entry, index) => StateTensor.OfNumber(
            "compression.used", entry.Name, used[index] ? 1 : 0, Placement.Whole(), restored => used[index] = restored > 0)),
    ];

    /// <summary>Takes the average of the ranks' <see cref="Tail"/>s.</summary>
    public void SetTail(ReadOnlySpan<float> average)
    {
        average.CopyTo(tail);
        // What was kept of a parameter comes later, in steps that may not use it.
        for (int i = 0; i < used.Length; i++)
        {
            used[i] |= tail[i] > 0;
            tail[i] = used[i] ? 1 : 0;
        }
    }

    private void Run() => tail[^1] = Average.Average(buffer.Span) ? 0 : 1;
}
