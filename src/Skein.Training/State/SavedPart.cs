using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.State;

/// <summary>One rank's part of a tensor that was saved, wherever its values are.</summary>
/// <param name="placement">Which part it is.</param>
/// <param name="type">The element type.</param>
internal abstract unsafe class SavedPart(Placement placement, ScalarType type)
{
    /// <summary>The part's place in its tensor.</summary>
    public Placement Placement => placement;

    /// <summary>The element type.</summary>
    public ScalarType Type => type;

    /// <summary>Copies some of its elements, and reads no others than these and what lies close between them.</summary>
    /// <param name="runs">In rising order.</param>
    /// <param name="to">The memory that they go into, of elements of <see cref="Type"/>.</param>
    /// <exception cref="InvalidDataException">Its values are not what was written; names the file and the tensor.</exception>
    public abstract void Copy(IReadOnlyList<CommonRun> runs, byte* to);

    /// <summary>All of its elements, in this machine's memory; the caller's to dispose.</summary>
    public Tensor Read()
    {
        Tensor values = empty(placement.Slice.Count, type).DetachFromDisposeScope();
        if (placement.Slice.Count > 0) Copy([new CommonRun(0, 0, placement.Slice.Count)], (byte*)HostStaging.Address(values));
        return values;
    }
}

/// <summary>Elements that follow one another both in what is wanted and in what there is.</summary>
/// <param name="To">The first one's place in what is wanted.</param>
/// <param name="From">Its place in what there is.</param>
/// <param name="Count">How many there are.</param>
internal readonly record struct CommonRun(long To, long From, long Count);

/// <summary>A part in this process's memory.</summary>
internal sealed unsafe class PartInMemory(StateTensor part) : SavedPart(part.Placement, part.Type)
{
    /// <summary>Creates a part of a checkpoint, whose index has its name.</summary>
    public PartInMemory(Tensor value, Placement placement)
        : this(new StateTensor("", "", value, placement)) { }

    /// <summary>The part itself.</summary>
    public StateTensor Part => part;

    /// <inheritdoc/>
    public override void Copy(IReadOnlyList<CommonRun> runs, byte* to)
    {
        using var scope = NewDisposeScope();
        Tensor source = HostStaging.ToHost(part.Value);
        byte* from = (byte*)HostStaging.Address(source);
        long size = source.ElementSize;
        foreach (CommonRun run in runs)
        {
            long bytes = run.Count * size;
            Buffer.MemoryCopy(from + (run.From * size), to + (run.To * size), bytes, bytes);
        }
    }
}
