namespace Skein.Export.Quantizing;

/// <summary>Replaces the nodes of a graph in one pass. Kept and new nodes are listed in execution order.</summary>
internal sealed class GraphRewrite(GraphProto graph)
{
    private readonly List<NodeProto> nodes = [];
    private readonly HashSet<string> names =
        [.. graph.Initializer.Select(static tensor => tensor.Name), .. graph.Node.SelectMany(static node => node.Output.Append(node.Name))];

    /// <summary>The graph before the rewrite.</summary>
    public GraphIndex Index { get; } = new(graph);

    public void Keep(NodeProto node) => nodes.Add(node);

    /// <summary>Adds an initializer, and returns its name.</summary>
    public string Constant(string name, Tensor values)
    {
        TensorProto constant = OnnxFormat.ToProto(values);
        constant.Name = Unique(name);
        graph.Initializer.Add(constant);
        return constant.Name;
    }

    /// <summary>Appends a node, and returns the name of its output.</summary>
    public string Add(string type, string[] inputs, params (string Name, long Value)[] attributes) => Add(type, 1, inputs, attributes)[0];

    public string[] Add(string type, int outputs, string[] inputs, params (string Name, long Value)[] attributes)
    {
        var node = new NodeProto { OpType = type, Name = Unique($"/{type}"), Input = { inputs } };
        node.Output.Add(Enumerable.Range(0, outputs).Select(_ => Unique("/q")));
        node.Attribute.Add(attributes.Select(static one => GraphBuilder.Attribute(one.Name, one.Value)));
        nodes.Add(node);
        return [.. node.Output];
    }

    /// <summary>Appends a node that takes over an existing tensor's name.</summary>
    public void AddAs(string output, string type, string[] inputs, params (string Name, long Value)[] attributes)
    {
        Add(type, inputs, attributes);
        nodes[^1].Output[0] = output;
    }

    public void Finish()
    {
        graph.Node.Clear();
        graph.Node.Add(nodes);
        GraphBuilder.RemoveUnused(graph);
    }

    private string Unique(string name) => GraphBuilder.Unique(names, name);
}
