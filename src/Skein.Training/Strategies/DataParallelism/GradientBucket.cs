using System.Numerics;
using Skein.Training.Backends;
using Skein.Training.Compression;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>
/// A flat buffer with the gradients of several parameters of one dtype and device, which a single all-reduce averages, like a bucket of
/// PyTorch's DDP. A tail follows the gradients: a flag for each parameter that has a gradient on this rank, and then the step's scalars
/// (see <see cref="SetScalars"/>).
/// </summary>
internal abstract class GradientBucket : IDisposable
{
    /// <summary>The number of scalars in the tail: the loss, the weight and the stop flag.</summary>
    private protected const int ScalarCount = 3;

    // The scalars' positions after the flags.
    private const int Loss = 0, Weight = 1, StopFlag = 2;

    // Every gradient starts on a cache line, whatever the element type.
    private const int CacheLine = 64;

    // A smaller bucket's time is the network's latency, which fewer bits do not shorten.
    private const int MinRoundedValues = 16 << 10;

    private readonly List<Slot> slots = [];
    private readonly long scalarsOffset;
    private RoundedGradients? rounded;

    /// <param name="parameters">The bucket's parameters, all of one dtype and device.</param>
    /// <param name="padded">Whether every gradient starts on a cache line, instead of directly after the previous one.</param>
    private protected GradientBucket(IReadOnlyList<NamedParameter> parameters, bool padded)
    {
        Parameters = parameters;
        var offsets = new long[parameters.Count];
        long end = 0;
        for (int i = 0; i < offsets.Length; i++)
        {
            Parameter parameter = parameters[i].Parameter;
            long unit = padded ? CacheLine / parameter.ElementSize : 1;
            offsets[i] = end;
            end += (parameter.numel() + unit - 1) / unit * unit;
        }

        Offsets = offsets;
        FlagsOffset = end;
        scalarsOffset = FlagsOffset + parameters.Count;
    }

    /// <summary>The parameters, in their order in the buffer.</summary>
    public IReadOnlyList<NamedParameter> Parameters { get; }

    /// <summary>Whether the tail's dtype is precise enough to carry the loss.</summary>
    public abstract bool CarriesScalars { get; }

    /// <summary>Whether large float32 buckets travel as bfloat16. All ranks must set it alike, before a step's all-reduces.</summary>
    public bool AllowsBFloat16 { get; set; }

    /// <summary>The buffer of this step's all-reduce after <see cref="MoveGradientsIn"/>; null if the gradients are not rounded.</summary>
    private protected RoundedGradients? Rounded => IsRounded ? rounded : null;

    /// <summary>Whether the gradients are rounded to bfloat16 for the all-reduce.</summary>
    private protected bool IsRounded =>
        AllowsBFloat16 && FlagsOffset >= MinRoundedValues && Parameters[0].Parameter.dtype == ScalarType.Float32;

    /// <summary>The element at which each parameter's gradient begins.</summary>
    private protected IReadOnlyList<long> Offsets { get; }

    /// <summary>The element at which the gradients end and the tail begins.</summary>
    private protected long FlagsOffset { get; }

    /// <summary>Creates a bucket. Collective: every rank creates the same buckets in the same order.</summary>
    public static GradientBucket Create(ProcessGroup group, IReadOnlyList<NamedParameter> parameters)
    {
        Parameter first = parameters[0].Parameter;
        // Only the first parameter is tested, because one that exceeds the limit has a bucket to itself.
        bool fitsSharedBuffer = HostStaging.IsAddressable(first) && first.numel() <= VectorLimit.MaxLength;
        if (!fitsSharedBuffer && first.is_floating_point()) return new DeviceBucket(group, parameters);
        return first.dtype switch
        {
            ScalarType.Float32 => new HostBucket<float>(group, parameters, first, static value => value, static value => value),
            ScalarType.Float64 => new HostBucket<double>(group, parameters, first, static value => (float)value, static value => value),
            ScalarType.Float16 => new HostBucket<Half>(group, parameters, first, static value => (float)value, static value => (Half)value),
            ScalarType.BFloat16 => new HostBucket<BFloat16>(
                group, parameters, first, static value => (float)value, static value => (BFloat16)value),
            _ => throw new NotSupportedException(
                $"parameter '{parameters[0].Name}' is {first.dtype}, but gradient averaging supports only Float32, Float64, Float16 and "
                + "BFloat16"),
        };
    }

    /// <summary>Writes this rank's loss, weight and stop request to the tail. Call it before <see cref="AllReduce"/>.</summary>
    public void SetScalars(StepOutcome local)
    {
        this[scalarsOffset + Loss] = local.Loss;
        this[scalarsOffset + Weight] = local.Weight;
        this[scalarsOffset + StopFlag] = local.Stop ? 1 : 0;
    }

    /// <summary>Returns the mean loss and weight, and whether any rank wants to stop. Call it after <see cref="Wait"/>.</summary>
    public StepOutcome GetScalars() =>
        new(this[scalarsOffset + Loss], Stop: this[scalarsOffset + StopFlag] > 0, this[scalarsOffset + Weight]);

    /// <summary>Moves the parameters' gradients into the bucket.</summary>
    public void MoveGradientsIn()
    {
        if (IsRounded && rounded is null)
        {
            rounded = CreateRounded();
            foreach ((Slot slot, long offset) in slots.Zip(Offsets)) slot.PlaceRounded(rounded.Values, offset);
        }

        for (int i = 0; i < slots.Count; i++) this[FlagsOffset + i] = slots[i].MoveGradientsIn(IsRounded) ? 1 : 0;
    }

    /// <summary>Averages the bucket over the ranks: on the group's thread, or at once on this one.</summary>
    public abstract void AllReduce(bool inBackground);

    /// <summary>Waits for <see cref="AllReduce"/>.</summary>
    public abstract void Wait();

    /// <summary>Makes each parameter's gradient a view of its average in the bucket.</summary>
    /// <exception cref="InvalidOperationException">A parameter got another gradient after <see cref="MoveGradientsIn"/>.</exception>
    public void AssignGradients()
    {
        for (int i = 0; i < slots.Count; i++)
        {
            if (slots[i].AssignGradients(this[FlagsOffset + i] > 0)) continue;
            throw new InvalidOperationException(
                $"parameter '{slots[i].Name}' got a gradient after its bucket had been sent: it is used outside of its own module, " +
                "or backward ran twice in a step. Put all but the last backward of a step in NoSync(), " +
                "or set DataParallelOptions.Overlap to false");
        }
    }

    /// <inheritdoc/>
    public virtual void Dispose()
    {
        foreach (Slot slot in slots) slot.Dispose();
        slots.Clear();
        rounded?.Dispose();
        rounded = null;
    }

    /// <summary>Allocates the bfloat16 buffer, when a step first needs it.</summary>
    private protected virtual RoundedGradients CreateRounded() => throw new NotSupportedException($"a {GetType().Name} is never rounded");

    /// <summary>Reads or writes an element of the tail, by its index in the whole bucket.</summary>
    private protected abstract float this[long index] { get; set; }

    /// <summary>Creates each parameter's view of the flat buffer.</summary>
    private protected void PlaceSlots(Tensor flat)
    {
        foreach ((NamedParameter parameter, long offset) in Parameters.Zip(Offsets))
        {
            slots.Add(new Slot(parameter.Name, parameter.Parameter, flat, offset));
        }
    }

    /// <summary>One parameter's place in a bucket.</summary>
    private sealed class Slot : IDisposable
    {
        private readonly Tensor view;
        private readonly nint address;
        private readonly Parameter parameter;
        private Tensor? roundedView;

        public Slot(string name, Parameter parameter, Tensor flat, long offset)
        {
            Name = name;
            this.parameter = parameter;
            view = CreateView(flat, offset);
            address = BorrowedTensor.Address(view);
        }

        public string Name { get; }

        public void PlaceRounded(Tensor flat, long offset) => roundedView = CreateView(flat, offset);

        /// <summary>
        /// Moves the parameter's gradient into the bucket and away from the parameter, so that a late gradient can be detected.
        /// </summary>
        /// <param name="isRounded">Whether it goes straight to the bfloat16 buffer, which saves a pass over the float32 one.</param>
        /// <returns>Whether the parameter had a gradient; the slot is zero if not.</returns>
        public bool MoveGradientsIn(bool isRounded)
        {
            Tensor target = isRounded ? roundedView! : view;
            using Tensor? gradient = parameter.grad;
            if (gradient is null)
            {
                target.zero_();
                return false;
            }

            // If the loop zeroes gradients in place, the backward pass has added to the slot itself, which then needs no copy.
            if (gradient.is_sparse)
            {
                using Tensor dense = gradient.to_dense();
                target.copy_(dense);
            }
            else if (isRounded || BorrowedTensor.Address(gradient) != address)
            {
                target.copy_(gradient);
            }

            parameter.grad = null;
            return true;
        }

        /// <summary>Makes the slot the parameter's gradient. If no rank had a gradient, it stays null.</summary>
        /// <returns>False when the parameter got another gradient after <see cref="MoveGradientsIn"/>.</returns>
        public bool AssignGradients(bool anyRankHadOne)
        {
            using Tensor? late = parameter.grad;
            if (late is not null) return false;
            if (anyRankHadOne) parameter.grad = view;
            return true;
        }

        public void Dispose()
        {
            // The parameter may outlive the bucket's memory, so a gradient that is a view of the bucket is replaced by a copy.
            using (Tensor? gradient = parameter.IsInvalid ? null : parameter.grad)
            {
                if (gradient is not null && BorrowedTensor.Address(gradient) == address)
                {
                    using Tensor copy = gradient.clone();
                    parameter.grad = copy;
                }
            }

            view.Dispose();
            roundedView?.Dispose();
        }

        private Tensor CreateView(Tensor flat, long offset)
        {
            using Tensor slice = flat.narrow(0, offset, parameter.numel());
            using Tensor shaped = slice.view(parameter.shape);
            // The zero_grad of LibTorch's own optimizers, such as LBFGS, aborts the process for a gradient that autograd knows as a view.
            return shaped.detach().DetachFromDisposeScope();
        }
    }

    /// <summary>A bucket on the CPU, which the ranks average in place.</summary>
    private sealed class HostBucket<T> : GradientBucket where T : unmanaged
    {
        private readonly ProcessGroup group;
        private readonly Func<T, float> read;
        private readonly Func<float, T> write;
        private readonly StagedBuffer<T> buffer;
        private CollectiveHandle? pending;

        public HostBucket(
            ProcessGroup group, IReadOnlyList<NamedParameter> parameters, Parameter first, Func<T, float> read, Func<float, T> write)
            : base(parameters, padded: true)
        {
            this.group = group;
            this.read = read;
            this.write = write;
            buffer = new StagedBuffer<T>(group, (int)FlagsOffset, parameters.Count + ScalarCount, first.dtype, first.device);
            PlaceSlots(buffer.Tensor);
        }

        public override bool CarriesScalars => !IsRounded && (typeof(T) == typeof(float) || typeof(T) == typeof(double));

        private protected override float this[long index]
        {
            get => Rounded is { } rounded ? (float)ViewValues(rounded)[(int)index] : read(buffer.Span[(int)index]);
            set
            {
                if (Rounded is { } rounded) ViewValues(rounded)[(int)index] = (BFloat16)value;
                else buffer.Span[(int)index] = write(value);
            }
        }

        public override void Wait()
        {
            pending?.Wait();
            pending = null;
            Rounded?.Wait();
        }

        public override void Dispose()
        {
            // After an error, the call may still use the buffer.
            if (pending is not null) Task.WaitAny(pending.AsTask());
            base.Dispose();
            buffer.Dispose();
        }

        public override void AllReduce(bool inBackground)
        {
            if (Rounded is { } rounded) rounded.StartAverage();
            else if (inBackground) pending = group.AllReduceAsync(buffer.Memory, ReduceOperation.Average);
            else group.AllReduce(buffer.Span, ReduceOperation.Average);
        }

        // The flags travel with the gradients. The scalars would lose their precision.
        private protected override RoundedGradients CreateRounded() =>
            new(new HostBackend(group), buffer.Tensor, tailLength: Parameters.Count);

        private static Span<BFloat16> ViewValues(RoundedGradients rounded) => TensorMemory.Span<BFloat16>(rounded.Values);
    }
}
