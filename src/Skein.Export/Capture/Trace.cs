namespace Skein.Export.Capture;

/// <summary>One recorded forward pass. Values are numbered in the order in which nodes produce them.</summary>
/// <param name="Nodes">The nodes in execution order, starting with the inputs.</param>
/// <param name="Types">The type of each value; null where it is not a tensor.</param>
/// <param name="Outputs">The values that the pass returned.</param>
internal sealed record Trace(IReadOnlyList<TraceNode> Nodes, IReadOnlyList<TracedType?> Types, IReadOnlyList<int> Outputs)
{
    /// <summary>Whether the size of some tensor depends on values, as that of <c>x[mask]</c> does.</summary>
    public bool SelectsByValue => Nodes.Any(node => node is { Kind: NodeKind.Operator, Name: "nonzero" or "masked_select" }
        || (node is { Kind: NodeKind.Operator, Name: "index" } && Nodes.First(list => list.Outputs.Contains(node.Inputs[1])).Inputs
            .Any(index => Types[index]?.Element is ScalarType.Bool or ScalarType.Byte)));

    /// <summary>Whether the pass uses the positions of sorted or extreme values.</summary>
    public bool OrdersValues => LiveValues() is var live && Nodes.Any(node => node.Kind == NodeKind.Operator && node.Name switch
    {
        "argmax" or "argmin" or "argsort" => live.Contains(node.Outputs[0]),
        "topk" or "sort" or "max" or "min" => node.Outputs.Skip(1).Any(live.Contains),
        _ => node.Name.Contains("max_pool", StringComparison.Ordinal) && node.Outputs.Skip(1).Any(live.Contains),
    });

    /// <summary>Returns the values that the outputs depend on. A write may reach an output through any view, so it always counts.</summary>
    public HashSet<int> LiveValues()
    {
        HashSet<int> live = [.. Outputs];
        foreach (TraceNode node in Nodes.Reverse().Where(node => node.IsInPlace || node.Outputs.Any(live.Contains)))
        {
            live.UnionWith(node.Inputs);
            if (node.IsInPlace) live.UnionWith(node.Outputs);
        }

        return live;
    }
}

/// <summary>The element type, sizes and memory layout of a traced tensor.</summary>
internal sealed record TracedType(ScalarType Element, long[] Shape, bool IsContiguous)
{
    public bool IsComplex => Element is ScalarType.ComplexFloat32 or ScalarType.ComplexFloat64;
}

internal enum NodeKind
{
    Input,

    /// <summary>A parameter or buffer.</summary>
    State,

    /// <summary>Any other tensor that no traced operator produced: one built from C# values, or kept in a field.</summary>
    Tensor,

    /// <summary>A number, string, Boolean, null or constant list.</summary>
    Literal,
    List,
    Operator,
}

/// <param name="Kind">What the node is.</param>
/// <param name="Name">The ATen operator, such as <c>add_</c>, or the name of the parameter or buffer.</param>
/// <param name="Inputs">The values that it reads.</param>
/// <param name="Outputs">The values that it produces. A list of tensors is unpacked.</param>
/// <param name="Module">The innermost running module, as <c>path (Type)</c>.</param>
internal sealed record TraceNode(NodeKind Kind, string Name, int[] Inputs, int[] Outputs, string Module)
{
    /// <summary>The value of a constant: a <see cref="Tensor"/>, long, double, bool, string, array of those, or null.</summary>
    public object? Literal { get; set; }

    /// <summary>The position among the graph's constants.</summary>
    public int Position { get; init; }

    /// <summary>The module's path, which is empty for the root.</summary>
    public string Path => Module[..Module.LastIndexOf('(')].TrimEnd();

    public bool IsInPlace => Kind == NodeKind.Operator
        && (Name is "__iand__" or "__ior__" or "__ixor__" || (Name[^1] == '_' && Name[^2] != '_'));

    /// <summary>The name of the operator's out-of-place form.</summary>
    public string Function => !IsInPlace ? Name : Name[0] == '_' && Name[1] == '_' ? Name.Remove(2, 1) : Name[..^1];

    public override string ToString() => $"aten::{Name} in {(Path.Length == 0 ? Module[1..^1] : Module)}";
}
