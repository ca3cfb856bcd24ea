namespace Skein.Training.Checkpointing;

/// <summary>
/// Identifies the elements of a full tensor that one rank holds: a rectangular region (box), optionally narrowed to a row-major range of
/// its elements, as for a shard of flattened parameters. Immutable.
/// </summary>
public sealed class TensorSlice
{
    private TensorSlice(long[] shape, long[] starts, long[] lengths, long first, long count) =>
        (Shape, Starts, Lengths, First, Count) = (shape, starts, lengths, first, count);

    /// <summary>The shape of the full tensor; empty for a scalar.</summary>
    public IReadOnlyList<long> Shape { get; }

    /// <summary>The start index of the slice's rectangular region (box) in each dimension of the full tensor.</summary>
    public IReadOnlyList<long> Starts { get; }

    /// <summary>The size of the slice's rectangular region (box) in each dimension.</summary>
    public IReadOnlyList<long> Lengths { get; }

    /// <summary>The offset of the slice's first element within its rectangular region (box), counted in row-major order.</summary>
    public long First { get; }

    /// <summary>The number of elements in the slice.</summary>
    public long Count { get; }

    /// <summary>Whether the slice covers the whole tensor.</summary>
    public bool IsWhole => Count == Product(Shape);

    /// <summary>Returns a slice that covers a whole tensor of the given shape.</summary>
    public static TensorSlice Whole(IReadOnlyList<long> shape)
    {
        ArgumentNullException.ThrowIfNull(shape);
        return new TensorSlice([.. shape], new long[shape.Count], [.. shape], 0, Product(shape));
    }

    /// <summary>Returns this slice narrowed along one dimension, starting at <paramref name="start"/>, like <c>torch.narrow</c>.</summary>
    /// <exception cref="ArgumentOutOfRangeException">It is not within the box.</exception>
    public TensorSlice Along(int dimension, long start, long length)
    {
        CheckIsBox();
        ArgumentOutOfRangeException.ThrowIfNegative(start);
        ArgumentOutOfRangeException.ThrowIfNegative(length);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(start + length, Lengths[dimension], nameof(length));
        long[] starts = [.. Starts], lengths = [.. Lengths];
        starts[dimension] += start;
        lengths[dimension] = length;
        return new TensorSlice([.. Shape], starts, lengths, 0, Product(lengths));
    }

    /// <summary>Returns a contiguous range of this slice's elements in row-major order, as if the slice were flattened.</summary>
    /// <exception cref="ArgumentOutOfRangeException">There are not as many.</exception>
    public TensorSlice Range(long first, long count)
    {
        CheckIsBox();
        ArgumentOutOfRangeException.ThrowIfNegative(first);
        ArgumentOutOfRangeException.ThrowIfNegative(count);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(first + count, Count, nameof(count));
        return new TensorSlice([.. Shape], [.. Starts], [.. Lengths], first, count);
    }

    /// <summary>
    /// Converts a slice of a sub-tensor into a slice of the enclosing tensor. <paramref name="box"/> is the region that the sub-tensor
    /// occupies in the enclosing tensor.
    /// </summary>
    /// <exception cref="ArgumentException">The box has other lengths.</exception>
    public TensorSlice Within(TensorSlice box)
    {
        ArgumentNullException.ThrowIfNull(box);
        box.CheckIsBox();
        return box.Lengths.SequenceEqual(Shape)
            ? new TensorSlice(
                [.. box.Shape], [.. box.Starts.Zip(Starts, static (outer, inner) => outer + inner)], [.. Lengths], First, Count)
            : throw new ArgumentException($"a slice of [{string.Join(", ", Shape)}] does not lie in {box}", nameof(box));
    }

    /// <summary>Returns the box with the given start and length in each dimension.</summary>
    internal static TensorSlice OfBox(IReadOnlyList<long> shape, IReadOnlyList<long> starts, IReadOnlyList<long> lengths)
    {
        TensorSlice box = Whole(shape);
        for (int dimension = 0; dimension < shape.Count; dimension++) box = box.Along(dimension, starts[dimension], lengths[dimension]);
        return box;
    }

    /// <summary>
    /// The same elements as boxes, one after the other: in as many dimensions as the tensor has, a range of elements is the end of a row,
    /// some whole rows and the beginning of a row.
    /// </summary>
    internal IEnumerable<TensorSlice> Boxes() => Count == Product(Lengths) ? [this] : Boxes(0, First, Count, []);

    // Within the part of the box that has these places in the dimensions before.
    private IEnumerable<TensorSlice> Boxes(int dimension, long first, long count, IReadOnlyList<long> places)
    {
        if (count == 0) yield break;
        long row = Product(Lengths.Skip(dimension + 1));
        (long start, long within) = Math.DivRem(first, row);
        if (within > 0)
        {
            long rest = Math.Min(count, row - within);
            foreach (TensorSlice box in Boxes(dimension + 1, within, rest, [.. places, start])) yield return box;
            (start, count) = (start + 1, count - rest);
        }

        (long rows, long left) = Math.DivRem(count, row);
        if (rows > 0) yield return Box(dimension, start, rows, places);
        foreach (TensorSlice box in Boxes(dimension + 1, 0, left, [.. places, start + rows])) yield return box;
    }

    private TensorSlice Box(int dimension, long start, long length, IReadOnlyList<long> places)
    {
        TensorSlice box = new([.. Shape], [.. Starts], [.. Lengths], 0, Product(Lengths));
        foreach ((int before, long place) in places.Index()) box = box.Along(before, place, 1);
        return box.Along(dimension, start, length);
    }

    /// <inheritdoc/>
    public override string ToString() =>
        $"[{string.Join(", ", Starts.Zip(Lengths, static (start, length) => $"{start}..{start + length}"))}] of " +
        $"[{string.Join(", ", Shape)}]"
        + (Count == Product(Lengths) ? "" : $", elements {First} to {First + Count}");

    /// <summary>Returns the stretches of the whole tensor in row-major order that lie in a row here, in rising order.</summary>
    internal IEnumerable<SliceRun> Runs()
    {
        if (Count == 0) yield break;
        // Dimensions of which all is held belong to one run.
        int last = Shape.Count - 1;
        while (last >= 0 && Lengths[last] == Shape[last]) last--;
        long length = Product(Lengths.Skip(Math.Max(last, 0)));
        for (long run = First / length; run * length < First + Count; run++)
        {
            long from = Math.Max(First, run * length), to = Math.Min(First + Count, (run + 1) * length);
            yield return new SliceRun(WholeIndex(run * length) + from - (run * length), from - First, to - from);
        }
    }

    // Of one of the box's elements.
    private long WholeIndex(long element)
    {
        long index = 0, stride = 1;
        for (int dimension = Shape.Count - 1; dimension >= 0; dimension--)
        {
            (element, long place) = Math.DivRem(element, Lengths[dimension]);
            index += (Starts[dimension] + place) * stride;
            stride *= Shape[dimension];
        }

        return index;
    }

    private void CheckIsBox()
    {
        if (Count != Product(Lengths))
        {
            throw new InvalidOperationException($"cannot slice {this} along a dimension: it is already a flat range of elements");
        }
    }

    private static long Product(IEnumerable<long> lengths) => lengths.Aggregate(1L, static (product, length) => checked(product * length));
}
