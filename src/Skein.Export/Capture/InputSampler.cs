namespace Skein.Export.Capture;

/// <summary>
/// Derives inputs of other sizes and values from the examples. They stay in the examples' domain: an integer is drawn from the same column
/// of the example, and a mask is stretched. LibTorch's global generator is not used.
/// </summary>
internal sealed class InputSampler
{
    private readonly Tensor[] examples;
    private readonly Generator random;
    private readonly bool[] masks, variesFreely;
    private readonly BagOffsets?[] offsets;

    public InputSampler(Tensor[] examples, ModuleRunner runner, Generator random)
    {
        (this.examples, this.random) = (examples, random);
        using (NewDisposeScope()) masks = Array.ConvertAll(examples, IsMask);
        offsets = [.. examples.Select((_, input) => BagOffsets.Find(examples, input, runner))];
        // An example of zeros, or of one row, has too few values to draw from. It is varied freely if the module accepts that.
        variesFreely = new bool[examples.Length];
        for (int input = 0; input < examples.Length; input++)
        {
            using var scope = NewDisposeScope();
            if (examples[input].numel() == 0 || !(IsConstant(examples[input]) || examples[input].shape is [] or [1, ..])) continue;
            variesFreely[input] = true;
            variesFreely[input] = runner.TryRun(Create(Shapes, [])) is { } outputs && outputs.All(IsFinite);
        }
    }

    /// <summary>The examples' shapes.</summary>
    public long[][] Shapes => [.. examples.Select(static example => example.shape)];

    public static bool IsFinite(Tensor tensor) => !tensor.is_floating_point() || tensor.isfinite().all().item<bool>();

    /// <summary>Returns whether an input holds the offsets of bags.</summary>
    public bool IsOffsets(int input) => offsets[input] is not null;

    /// <summary>Returns the size that a group's axes have in the examples.</summary>
    public long SizeOf(AxisGroup group) => examples[group.Members[0].Input].shape[group.Members[0].Axis];

    /// <summary>Creates inputs in the caller's dispose scope.</summary>
    /// <param name="axes">The axes to resize and shuffle.</param>
    /// <param name="sizes">The size of each of those.</param>
    public Tensor[] Create(IReadOnlyList<AxisGroup> axes, IReadOnlyList<long> sizes)
    {
        long[][] shapes = Shapes;
        foreach ((AxisGroup group, long size) in axes.Zip(sizes))
        {
            foreach ((int input, int axis) in group.Members) shapes[input][axis] = size;
        }

        return Create(shapes, [.. axes.SelectMany(static group => group.Members)]);
    }

    /// <summary>Applies a function to the inputs that hold real numbers rather than masks or identifiers.</summary>
    public static Tensor[] Distort(Tensor[] inputs, Func<Tensor, Tensor> distort) =>
        [.. inputs.Select(input => input.is_floating_point() ? DistortFractions(input, distort) : input)];

    private static Tensor DistortFractions(Tensor values, Func<Tensor, Tensor> distort)
    {
        using var scope = NewDisposeScope();
        Tensor isFractional = values.isfinite() & values.ne(values.round());
        return where(isFractional, distort(values), values).MoveToOuterDisposeScope();
    }

    public static bool IsConstant(Tensor values) => values.eq(values.flatten()[0]).all().item<bool>();

    /// <summary>Returns whether a tensor has just two levels: 0 and 1, or 0 and a large magnitude.</summary>
    public static bool IsMask(Tensor values) => values.dim() > 1 && values.numel() > 0 && !IsConstant(values)
        && (values.eq(0) | values.eq(1) | values.to(float64).abs().ge(1e4)).all().item<bool>()
        && (values.is_floating_point() || values.to(int64).max().item<long>() == 1);

    private Tensor[] Create(long[][] shapes, HashSet<(int Input, int Axis)> dynamic) =>
    [
        .. shapes.Select((shape, input) => offsets[input] is { } bags
            ? CreateOffsets(bags, shape, bags.CountElements(shapes)).to(examples[input].dtype)
            : Create(input, shape, axis => dynamic.Contains((input, axis)))),
    ];

    private Tensor CreateOffsets(BagOffsets bags, long[] shape, long elements) => bags.Create(Below(elements, shape), elements);

    private Tensor Create(int input, long[] shape, Func<int, bool> isDynamic)
    {
        using var scope = NewDisposeScope();
        Tensor values = examples[input];
        bool isMask = masks[input];
        for (int axis = 0; axis < shape.Length; axis++)
        {
            if (!isDynamic(axis)) continue;
            long[] resized = values.shape;
            (long old, resized[axis]) = (resized[axis], shape[axis]);
            values = isMask
                ? values.index_select(axis, (arange(shape[axis]) * old).div(shape[axis], RoundingMode.floor))
                : values.gather(axis, Below(old, resized));
        }

        if (variesFreely[input] && IsConstant(examples[input]))
        {
            if (values.is_floating_point()) return randn(shape, values.dtype, generator: random).MoveToOuterDisposeScope();
            // The first position keeps its value, so that a padding mask never hides a whole row.
            Tensor bits = Below(2, shape).to(values.dtype);
            values = shape.Length == 0 ? bits : where(arange(shape[^1]).eq(0), values, bits);
        }
        else if (variesFreely[input] && !isMask)
        {
            values = examples[input].take(Below(examples[input].numel(), shape));
        }

        values = Distort([values], real => real * rand(shape, real.dtype, generator: random).mul_(-0.5).add_(1))[0];
        return values.clone().MoveToOuterDisposeScope();
    }

    /// <summary>Returns random integers from 0 to before the bound.</summary>
    public Tensor Below(long bound, long[] shape)
    {
        using Tensor fractions = rand(shape, float64, generator: random);
        return fractions.mul_(bound).to(int64);
    }
}
