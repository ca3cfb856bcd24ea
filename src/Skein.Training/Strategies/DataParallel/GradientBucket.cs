using Skein.Collectives;
using Skein.Training.Compression;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Gradients of several parameters of one element type and device, in one piece of memory that a single all-reduce
/// averages. Behind them come a few more elements that travel along: for each parameter whether this rank has a
/// gradient for it, then what the step has found (see <see cref="SetScalars"/>).
/// </summary>
internal abstract class GradientBucket : IDisposable
{
    /// <summary>The elements that <see cref="SetScalars"/> takes.</summary>
    private protected const int ScalarCount = 3;

    // Every gradient starts on a cache line, whatever the element type.
    private const int CacheLine = 64;

    private readonly List<Slot> slots = [];
    private readonly long scalarsOffset;

    /// <param name="parameters">Of one element type and device.</param>
    /// <param name="padded">Whether every gradient starts on a cache line; else there is nothing between them.</param>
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

    /// <summary>The parameters in the order of the memory.</summary>
    public IReadOnlyList<NamedParameter> Parameters { get; }

    /// <summary>True if its scalars are precise enough for a loss.</summary>
    public abstract bool CarriesScalars { get; }

    /// <summary>The element at which each parameter's gradient begins.</summary>
    private protected IReadOnlyList<long> Offsets { get; }

    private protected long FlagsOffset { get; }

    /// <summary>A bucket for <paramref name="parameters"/>. Collective: every rank makes the same buckets in the same order.</summary>
    public static GradientBucket Create(ProcessGroup group, IReadOnlyList<NamedParameter> parameters)
    {
        Parameter first = parameters[0].Parameter;
        // So large a parameter has a bucket to itself.
        bool fitsSharedBuffer = HostStaging.IsAddressable(first) && first.numel() <= VectorLimit.MaxLength;
        if (!fitsSharedBuffer && first.is_floating_point()) return new DeviceBucket(group, parameters);
        return first.dtype switch
        {
            ScalarType.Float32 => new HostBucket<float>(group, parameters, first, static value => value, static value => value),
            ScalarType.Float64 => new HostBucket<double>(group, parameters, first, static value => (float)value, static value => value),
            ScalarType.Float16 => new HostBucket<Half>(group, parameters, first, static value => (float)value, static value => (Half)value),
            ScalarType.BFloat16 => new HostBucket<Collectives.BFloat16>(
                group, parameters, first, static value => (float)value, static value => (Collectives.BFloat16)value),
            _ => throw new NotSupportedException(
                $"parameter '{parameters[0].Name}' is {first.dtype}, but gradient averaging supports only Float32, Float64, Float16 and "
                + "BFloat16"),
        };
    }

    /// <summary>Sets what is averaged with the gradients; before <see cref="AllReduce"/>.</summary>
    public void SetScalars(StepOutcome local) =>
        (this[scalarsOffset], this[scalarsOffset + 1], this[scalarsOffset + 2]) = (local.Loss, local.Weight, local.Stop ? 1 : 0);

    /// <summary>The averages, and whether any rank wants to stop; after <see cref="Wait"/>.</summary>
    public StepOutcome GetScalars() => new(this[scalarsOffset], this[scalarsOffset + 2] > 0, this[scalarsOffset + 1]);

    /// <summary>Moves the parameters' gradients into the bucket.</summary>
    public void MoveGradientsIn()
    {
        for (int i = 0; i < slots.Count; i++) this[FlagsOffset + i] = slots[i].MoveGradientsIn() ? 1 : 0;
    }

    /// <summary>Averages the bucket over the ranks: on the group's thread, or at once on this one.</summary>
    public abstract void AllReduce(bool inBackground);

    /// <summary>Waits for <see cref="AllReduce"/>.</summary>
    public abstract void Wait();

    /// <summary>Hands the averaged gradients to the parameters.</summary>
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
    }

    private protected abstract float this[long index] { get; set; }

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

        public Slot(string name, Parameter parameter, Tensor flat, long offset)
        {
            Name = name;
            this.parameter = parameter;
            using Tensor slice = flat.narrow(0, offset, parameter.numel());
            view = slice.view(parameter.shape).DetachFromDisposeScope();
            address = BorrowedTensor.Address(view);
        }

        public string Name { get; }

        /// <summary>
        /// Moves the parameter's gradient into the bucket and away from the parameter, so that a later one can be told from it.
        /// </summary>
        /// <returns>Whether the parameter had a gradient; the slot is zero if not.</returns>
        public bool MoveGradientsIn()
        {
            using Tensor? gradient = parameter.grad;
            if (gradient is null)
            {
                view.zero_();
                return false;
            }

            if (gradient.is_sparse)
            {
                using Tensor dense = gradient.to_dense();
                view.copy_(dense);
            }
            else if (BorrowedTensor.Address(gradient) != address)
            {
                // A loop that zeroes gradients in place makes the backward pass add to the bucket itself: nothing to move then.
                view.copy_(gradient);
            }

            parameter.grad = null;
            return true;
        }

        /// <summary>Hands the averaged gradient to the parameter; without one on any rank the parameter stays without.</summary>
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
            // The parameter may outlive the bucket's memory, so it gets a copy of what it still needs.
            using (Tensor? gradient = parameter.IsInvalid ? null : parameter.grad)
            {
                if (gradient is not null && BorrowedTensor.Address(gradient) == address)
                {
                    using Tensor copy = gradient.clone();
                    parameter.grad = copy;
                }
            }

            view.Dispose();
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

        public HostBucket(ProcessGroup group, IReadOnlyList<NamedParameter> parameters, Parameter first, Func<T, float> read, Func<float, T> write)
            : base(parameters, padded: true)
        {
            this.group = group;
            this.read = read;
            this.write = write;
            buffer = new StagedBuffer<T>(group, (int)FlagsOffset, parameters.Count + ScalarCount, first.dtype, first.device);
            PlaceSlots(buffer.Tensor);
        }

        public override bool CarriesScalars => typeof(T) == typeof(float) || typeof(T) == typeof(double);

        private protected override float this[long index]
        {
            get => read(buffer.Span[(int)index]);
            set => buffer.Span[(int)index] = write(value);
        }

        public override void Wait()
        {
            pending?.Wait();
            pending = null;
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
            if (inBackground)
            {
                pending = group.AllReduceAsync(buffer.Memory, ReduceOperation.Average);
            }
            else
            {
                group.AllReduce(buffer.Span, ReduceOperation.Average);
            }
        }
    }
}
