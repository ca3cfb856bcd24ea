namespace Skein.Export.Graphs;

/// <summary>A tensor in a graph under construction. Its methods and operators append nodes to the graph.</summary>
/// <param name="Graph">The graph.</param>
/// <param name="Name">The tensor's name in the graph.</param>
/// <param name="Type">The type of its elements.</param>
internal sealed record Value(GraphBuilder Graph, string Name, DataType Type)
{
    /// <summary>The size of each axis, with -1 where it is dynamic. Known only for the arguments of a traced operator.</summary>
    public long[] Shape { get => field ?? throw new InvalidOperationException($"the shape of {Name} is unknown"); init; }

    /// <summary>Whether the graph holds this tensor with an additional last axis: the real and the imaginary part.</summary>
    public bool IsComplex { get; init; }

    public int Rank => Shape.Length;

    public static Value operator +(Value left, Value right) => left.Op("Add", right);
    public static Value operator -(Value left, Value right) => left.Op("Sub", right);
    public static Value operator *(Value left, Value right) => left.Op("Mul", right);
    public static Value operator /(Value left, Value right) => left.Op("Div", right);
    public static Value operator +(Value left, double right) => right == 0 ? left : left + left.Like(right);
    public static Value operator -(Value left, double right) => right == 0 ? left : left - left.Like(right);
    public static Value operator *(Value left, double right) => right == 1 ? left : left * left.Like(right);
    public static Value operator /(Value left, double right) => right == 1 ? left : left / left.Like(right);
    public static Value operator -(double left, Value right) => right.Like(left) - right;
    public static Value operator -(Value value) => value.Op("Neg");
    public static Value operator !(Value value) => value.Op("Not");
    public static Value operator &(Value left, Value right) => left.Op("And", right);
    public static Value operator |(Value left, Value right) => left.Op("Or", right);
    public static Value operator <(Value left, Value right) => left.Op("Less", right);
    public static Value operator >(Value left, Value right) => left.Op("Greater", right);
    public static Value operator <=(Value left, Value right) => left.Op("LessOrEqual", right);
    public static Value operator >=(Value left, Value right) => left.Op("GreaterOrEqual", right);
    public static Value operator <(Value left, double right) => left < left.Like(right);
    public static Value operator >(Value left, double right) => left > left.Like(right);
    public static Value operator <=(Value left, double right) => left <= left.Like(right);
    public static Value operator >=(Value left, double right) => left >= left.Like(right);

    /// <summary>Applies an operator whose first input is this tensor.</summary>
    public Value Op(string type, params Value?[] others) => Graph.Op(type, [this, .. others]);

    /// <summary>Applies an operator whose only input is this tensor.</summary>
    public Value With(string type, params (string Name, object Value)[] attributes) => Graph.Op(type, [this], attributes);

    /// <summary>Returns a scalar of this tensor's type.</summary>
    public Value Like(double number) => Graph.Scalar(number, Type);

    public Value Cast(DataType type) => type == Type ? this : Graph.Op("Cast", [this], ("to", (long)type));

    public Value EqualTo(double number) => Op("Equal", Like(number));

    /// <summary>Selects between two tensors by this condition.</summary>
    public Value Where(Value whenTrue, Value whenFalse) => whenTrue.Type == DataType.Bool
        ? (this & whenTrue) | (!this & whenFalse)       // ONNX Runtime has no Where for Booleans
        : Op("Where", whenTrue, whenFalse);

    /// <summary>Returns the shape as a vector.</summary>
    public Value Sizes() => Op("Shape");

    /// <summary>Returns the sizes of the axes from <paramref name="start"/> to before <paramref name="end"/> as a vector.</summary>
    public Value Sizes(long start, long end) => With("Shape", ("start", start), ("end", end));

    /// <summary>Returns the size of an axis as a scalar.</summary>
    public Value Size(long axis) => Sizes().Gather(axis, 0);

    public Value Reshape(Value shape) => Op("Reshape", shape);

    /// <summary>Reshapes to constant sizes, where 0 keeps the size at that position.</summary>
    public Value Reshape(params long[] shape) => Reshape(Graph.Ints(shape));

    public Value Expand(Value shape) => Op("Expand", shape);

    public Value Unsqueeze(params long[] axes) => axes.Length == 0 ? this : Op("Unsqueeze", Graph.Ints(axes));

    public Value Squeeze(params long[] axes) => axes.Length == 0 ? this : Op("Squeeze", Graph.Ints(axes));

    public Value Transpose(params long[] order) =>
        order.Index().All(static one => one.Index == one.Item) ? this : With("Transpose", ("perm", order));

    /// <summary>Moves one axis of a tensor of the given rank, keeping the order of the others.</summary>
    public Value MoveAxis(int rank, long from, long to)
    {
        List<long> order = [.. GraphBuilder.Axes(0, rank).Where(axis => axis != from)];
        order.Insert((int)to, from);
        return Transpose([.. order]);
    }

    public Value Gather(Value indices, long axis) => Graph.Op("Gather", [this, indices], ("axis", axis));

    /// <summary>Selects one position, which removes the axis.</summary>
    public Value Gather(long index, long axis) => Gather(Graph.Scalar(index), axis);

    public Value Slice(long axis, long start, long end) => Slice(axis, Graph.Ints(start), Graph.Ints(end));

    /// <summary>Slices an axis between bounds that are vectors of one element.</summary>
    public Value Slice(long axis, Value start, Value end) => Op("Slice", start, end, Graph.Ints(axis));

    /// <summary>Applies a reduction such as <c>ReduceSum</c>. No axes means all.</summary>
    public Value Reduce(string type, long[] axes, bool keep = false) =>
        Graph.Op(type, [this, axes.Length == 0 ? null : Graph.Ints(axes)], ("keepdims", keep));

    /// <summary>Returns 0, 1, … up to before this scalar.</summary>
    public Value Range() => Like(0).Op("Range", this, Like(1));
}
