namespace Skein.Export.Graphs;

/// <summary>Answers questions about a finished graph, as it was when the index was created.</summary>
internal sealed class GraphIndex(GraphProto graph)
{
    private readonly Dictionary<string, TensorProto> constants = graph.Initializer.ToDictionary(static tensor => tensor.Name);
    private readonly Dictionary<string, NodeProto> producers =
        graph.Node.SelectMany(static node => node.Output, static (node, name) => (name, node)).ToDictionary();
    private readonly ILookup<string, NodeProto> consumers = graph.Node
        .SelectMany(static node => node.Input, static (node, name) => (name, node))
            .ToLookup(static use => use.name, static use => use.node);

    /// <summary>Returns the path of the module that a node was traced in; empty for the root.</summary>
    public static string ModuleOf(NodeProto node) => node.Name[1..Math.Max(1, node.Name.LastIndexOf('/'))];

    public static AttributeProto? Attribute(NodeProto node, string name) => node.Attribute.FirstOrDefault(one => one.Name == name);

    /// <summary>Copies a float32 initializer into the caller's dispose scope.</summary>
    public static Tensor ToTensor(TensorProto constant)
    {
        Tensor values = empty([.. constant.Dims], float32);
        constant.RawData.Span.CopyTo(values.bytes);
        return values;
    }

    public TensorProto? Constant(string name) => constants.GetValueOrDefault(name);

    /// <summary>Returns the initializer of that name if it is float32 and not empty.</summary>
    public TensorProto? Floats(string name) =>
        Constant(name) is { DataType: (int)DataType.Float, RawData.Length: > 0 } found ? found : null;

    public IEnumerable<NodeProto> ConsumersOf(string name) => consumers[name];

    public NodeProto? OnlyConsumerOf(string name) => consumers[name].ToArray() is [var only] ? only : null;

    /// <summary>Returns the node as a layer if it is a convolution or a matrix product with a constant float32 weight.</summary>
    public WeightedLayer? AsLayer(NodeProto node)
    {
        if (node.OpType is not ("Conv" or "Gemm" or "MatMul") || Constant(node.Input[0]) is not null) return null;
        NodeProto? transpose =
            node.OpType != "Conv" && producers.GetValueOrDefault(node.Input[1]) is { OpType: "Transpose" } one ? one : null;
        if (Floats(transpose?.Input[0] ?? node.Input[1]) is not { } weight || (node.OpType != "Conv" && weight.Dims.Count != 2))
        {
            return null;
        }

        int axis = node.OpType == "Conv" || (Attribute(node, "transB")?.I == 1) != (transpose is not null) ? 0 : 1;
        TensorProto? bias = node.Input.Count > 2 ? Floats(node.Input[2]) : null;
        return node.Input.Count > 2 && bias?.Dims.SequenceEqual([weight.Dims[axis]]) != true
            ? null : new(node, weight, axis, bias, transpose);
    }
}

/// <summary>A convolution or linear layer in a graph.</summary>
/// <param name="Node">A Conv, Gemm or MatMul.</param>
/// <param name="Weight">Its weight as it is stored.</param>
/// <param name="OutputAxis">The axis of <paramref name="Weight"/> that numbers the output channels: 0 or 1.</param>
/// <param name="Bias">One value for each output channel, or null.</param>
/// <param name="Transpose">The node between the weight and the layer, or null.</param>
internal sealed record WeightedLayer(NodeProto Node, TensorProto Weight, int OutputAxis, TensorProto? Bias, NodeProto? Transpose)
{
    public bool IsConvolution => Node.OpType == "Conv";

    public int Outputs => (int)Weight.Dims[OutputAxis];
}
