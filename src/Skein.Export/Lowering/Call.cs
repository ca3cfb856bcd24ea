namespace Skein.Export.Lowering;

/// <summary>A number that is computed from dynamic sizes at run time.</summary>
/// <param name="Scalar">An int64 or double scalar.</param>
internal sealed record DynamicNumber(Value Scalar);

/// <summary>One call of an ATen operator, as its rule sees it. Arguments are in the order of the operator's schema.</summary>
/// <param name="Graph">The graph to append to.</param>
/// <param name="Arguments">Each a <see cref="Value"/>, <see cref="DynamicNumber"/>, long, double, bool, string, array or null.</param>
/// <param name="Type">The element type of the first result.</param>
/// <param name="Shapes">The shape of each result, with -1 for dynamic sizes.</param>
/// <param name="Description">The operator and its module, for errors.</param>
internal sealed record Call(GraphBuilder Graph, object?[] Arguments, DataType Type, long[][] Shapes, string Description)
{
    /// <summary>The first argument.</summary>
    public Value X => Tensor(0);

    /// <summary>The first argument, converted to the result's type.</summary>
    public Value Promoted => Operand(0);

    public int Count => Arguments.Length;

    /// <summary>The shape of the first result.</summary>
    public long[] Shape => Shapes[0];

    /// <summary>Returns an argument; null if this overload has fewer.</summary>
    public object? this[int index] => Arguments.ElementAtOrDefault(index);

    public Value Tensor(int index) => this[index] as Value ?? throw Unsupported($"argument {index} is not a tensor");

    public Value[] Tensors(int index) => [.. List(index).Cast<Value>()];

    /// <summary>Returns a list argument; a single value counts as a list of one, and null as an empty list.</summary>
    public object?[] List(int index) => this[index] switch { null => [], object?[] list => list, var one => [one] };

    public bool Flag(int index) => this[index] is true;

    /// <summary>Returns an integer that the graph needs as a constant.</summary>
    public long Int(int index) => Constant(this[index]) is long value ? value : throw Unsupported($"argument {index} is not an integer");

    /// <summary>Returns a number that the graph needs as a constant, or <paramref name="absent"/> for null.</summary>
    public double Number(int index, double absent = 0) => Constant(this[index]) switch
    {
        null => absent,
        long value => value,
        double value => value,
        bool value => value ? 1 : 0,
        _ => throw Unsupported($"argument {index} is not a number"),
    };

    /// <summary>Returns constant integers. A single one is repeated <paramref name="count"/> times, as for a square kernel.</summary>
    public long[] Ints(int index, int count = 1)
    {
        long[] values = [.. List(index).Select(item => (long)Constant(item)!)];
        return values.Length == 1 ? [.. Enumerable.Repeat(values[0], count)] : values;
    }

    /// <summary>Returns an axis, counted from the front. The rank defaults to that of the first argument.</summary>
    public int Axis(int index, int? rank = null) => (int)Normalize(Int(index), rank ?? X.Rank);

    public long[] Axes(int index) => [.. Ints(index).Select(axis => Normalize(axis, X.Rank))];

    /// <summary>Returns a tensor or a number as a tensor of the result's type, or of the given one.</summary>
    public Value Operand(int index, DataType? type = null) => this[index] switch
    {
        Value tensor => tensor.Cast(type ?? Type),
        DynamicNumber number => number.Scalar.Cast(type ?? Type),
        long whole when (type ?? Type) == DataType.Int64 => Graph.Scalar(whole),
        _ => Graph.Scalar(Number(index), type ?? Type),
    };

    /// <summary>Returns an optional tensor or number in the result's type.</summary>
    public Value? Optional(int index) => this[index] is null ? null : Operand(index);

    /// <summary>Returns integers, constant or dynamic, as an int64 vector.</summary>
    public Value Vector(int index) => Vector(List(index));

    /// <summary>Concatenates integers, dynamic numbers and int64 vectors.</summary>
    public Value Vector(params object?[] items) => items.All(static item => item is long)
        ? Graph.Ints([.. items.Cast<long>()])
        : Graph.Concat(0, [.. items.Select(item => item switch
        {
            DynamicNumber number => number.Scalar.Unsqueeze(0),
            Value vector => vector,
            _ => Graph.Ints((long)item!),
        })]);

    /// <summary>Returns a size that the rule needs as a constant.</summary>
    public long Fixed(long size) => size >= 0 ? size : throw NeedsConstant();

    public ExportException Unsupported(string reason) => new(ExportFailure.Unsupported, $"{Description} cannot be exported: {reason}");

    public ExportException NeedsConstant() => new(ExportFailure.SizeDependent, $"{Description} needs a constant size in ONNX");

    private static long Normalize(long axis, int rank) => axis < 0 ? axis + Math.Max(rank, 1) : axis;

    private object? Constant(object? argument) => argument is DynamicNumber ? throw NeedsConstant() : argument;
}
