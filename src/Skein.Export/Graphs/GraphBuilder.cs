using Google.Protobuf;
using AttributeType = Onnx.AttributeProto.Types.AttributeType;

namespace Skein.Export.Graphs;

/// <summary>Builds an ONNX model node by node. Names are unique, and nodes that no output needs are dropped.</summary>
/// <param name="reserved">The names of the inputs and outputs, which no other tensor may take.</param>
internal sealed class GraphBuilder(params IEnumerable<string> reserved)
{
    public const int Opset = 20;

    /// <summary>The oldest ONNX Runtime that supports the IR version and the operator sets, and its key in a file's metadata.</summary>
    public const string OldestRuntime = "1.17", OldestRuntimeKey = "skein.minimum_onnxruntime";

    private const int IrVersion = 9, MachineLearningOpset = 4;
    private const string MachineLearningDomain = "ai.onnx.ml";

    private readonly GraphProto graph = new() { Name = "model" };
    private readonly HashSet<string> names = [.. reserved];
    private readonly Dictionary<string, NodeProto> producers = [];
    private readonly Dictionary<string, Value> smallConstants = [];
    private readonly Dictionary<string, string> properties = new() { [OldestRuntimeKey] = OldestRuntime };

    /// <summary>The module path that prefixes the names of new nodes, such as <c>layers.0</c>.</summary>
    public string Scope { get; set; } = "";

    /// <summary>Returns the axes from <paramref name="start"/> to before <paramref name="end"/>.</summary>
    public static long[] Axes(long start, long end) => [.. Enumerable.Range((int)start, (int)(end - start)).Select(static a => (long)a)];

    /// <summary>Declares an input. Each size is a <see cref="long"/>, or a <see cref="string"/> that names a dynamic size.</summary>
    public Value Input(string name, DataType type, params IEnumerable<object> shape)
    {
        names.Add(name);
        graph.Input.Add(OnnxFormat.Describe(name, type, shape));
        return new Value(this, name, type);
    }

    /// <summary>Declares a Boolean scalar input that is false unless the caller passes it.</summary>
    public Value OptionalFlag(string name)
    {
        graph.Initializer.Add(new TensorProto { Name = name, DataType = (int)DataType.Bool, RawData = ByteString.CopyFrom(0) });
        return Input(name, DataType.Bool);
    }

    /// <summary>Declares an output under a reserved name, with sizes as for <see cref="Input"/>.</summary>
    public void Output(string name, Value value, params IEnumerable<object> shape)
    {
        graph.Node.Add(new NodeProto { Name = Unique($"/{name}"), OpType = "Identity", Input = { value.Name }, Output = { name } });
        graph.Output.Add(OnnxFormat.Describe(name, value.Type, shape));
    }

    /// <summary>Adds an initializer, and takes ownership of it. A name that is taken gets a suffix.</summary>
    public Value Constant(TensorProto tensor, string name = "/constant")
    {
        tensor.Name = Unique(name);
        graph.Initializer.Add(tensor);
        return new Value(this, tensor.Name, (DataType)tensor.DataType) { Shape = [.. tensor.Dims] };
    }

    public Value Strings(IReadOnlyCollection<string> values, string name) => Constant(
        new() { DataType = (int)DataType.String, Dims = { values.Count }, StringData = { values.Select(ByteString.CopyFromUtf8) } }, name);

    public Value Ints(params long[] values) => Shared(OnnxFormat.ToProto<long>(DataType.Int64, values, values.Length));

    public Value Floats(params float[] values) => Shared(OnnxFormat.ToProto<float>(DataType.Float, values, values.Length));

    public Value Scalar(long value) => Shared(OnnxFormat.ToProto<long>(DataType.Int64, [value]));

    public Value Scalar(double value, DataType type) => type switch
    {
        DataType.Float => Shared(OnnxFormat.ToProto<float>(type, [(float)value])),
        DataType.Double => Shared(OnnxFormat.ToProto<double>(type, [value])),
        DataType.Int64 => Scalar((long)value),
        _ => Scalar(value, DataType.Double).Cast(type),
    };

    public Value Concat(long axis, params Value[] parts) => parts.Length == 1 ? parts[0] : Op("Concat", parts, ("axis", axis));

    /// <summary>Appends a node with one output, whose type follows from the operator. A null input is an omitted optional one.</summary>
    public Value Op(string type, Value?[] inputs, params (string Name, object Value)[] attributes) => Op(type, 1, inputs, attributes)[0];

    /// <summary>Appends a node with several outputs, which all get the type of the first.</summary>
    public Value[] Op(string type, int outputs, Value?[] inputs, params (string Name, object Value)[] attributes)
    {
        var node = new NodeProto { OpType = type, Name = Unique(Scope.Length == 0 ? $"/{type}" : $"/{Scope}/{type}") };
        if (type is "LabelEncoder" or "TreeEnsembleRegressor") node.Domain = MachineLearningDomain;
        node.Input.Add(inputs[..(Array.FindLastIndex(inputs, static input => input is not null) + 1)].Select(static i => i?.Name ?? ""));
        node.Output.Add(Enumerable.Range(0, outputs).Select(index => Unique($"{node.Name}:{index}")));
        node.Attribute.Add(attributes.Select(static attribute => Attribute(attribute.Name, attribute.Value)));
        graph.Node.Add(node);
        producers[node.Output[0]] = node;
        DataType result = type switch
        {
            "Cast" => (DataType)node.Attribute[0].I,
            "Where" => inputs[1]!.Type,
            "Shape" or "Size" or "ArgMax" or "ArgMin" or "NonZero" => DataType.Int64,
            "Equal" or "Less" or "Greater" or "LessOrEqual" or "GreaterOrEqual" or "IsNaN" or "IsInf" or "RegexFullMatch" => DataType.Bool,
            _ => inputs[0]!.Type,
        };
        return [.. node.Output.Select(name => new Value(this, name, result))];
    }

    /// <summary>Returns the node whose first output is <paramref name="value"/>; null for inputs and initializers.</summary>
    public NodeProto? ProducerOf(Value value) => producers.GetValueOrDefault(value.Name);

    public bool IsConstant(Value value) => graph.Initializer.Any(tensor => tensor.Name == value.Name);

    /// <summary>Copies another model's graph and metadata into this one, keeping its names where they are free.</summary>
    /// <param name="model">A model without subgraphs. It is not modified.</param>
    /// <param name="inputs">What to feed its inputs, in their order.</param>
    /// <returns>Its outputs.</returns>
    public Value[] Inline(ModelProto model, params Value[] inputs)
    {
        var renamed = model.Graph.Input.Zip(inputs).ToDictionary(static p => p.First.Name, static p => p.Second.Name);
        renamed[""] = "";
        foreach (StringStringEntryProto entry in model.MetadataProps) properties[entry.Key] = entry.Value;
        foreach (TensorProto tensor in model.Graph.Initializer) renamed[tensor.Name] = Constant(tensor.Clone(), tensor.Name).Name;
        foreach (NodeProto node in model.Graph.Node.Select(static node => node.Clone()))
        {
            node.Name = Unique(node.Name);
            for (int i = 0; i < node.Input.Count; i++) node.Input[i] = renamed[node.Input[i]];
            for (int i = 0; i < node.Output.Count; i++) node.Output[i] = renamed[node.Output[i]] = Unique(node.Output[i]);
            graph.Node.Add(node);
        }

        return [.. model.Graph.Output.Select(output => new Value(this, renamed[output.Name], (DataType)output.Type.TensorType.ElemType))];
    }

    /// <summary>Finishes the model. The builder must not be used afterwards.</summary>
    public ModelProto Build(IEnumerable<KeyValuePair<string, string>>? metadata = null)
    {
        RemoveUnused(graph);
        var model = new ModelProto { IrVersion = IrVersion, ProducerName = "Skein", Graph = graph };
        model.OpsetImport.Add(new OperatorSetIdProto { Version = Opset });
        if (graph.Node.Any(static node => node.Domain == MachineLearningDomain))
        {
            model.OpsetImport.Add(new OperatorSetIdProto { Domain = MachineLearningDomain, Version = MachineLearningOpset });
        }

        model.MetadataProps.Add((metadata ?? []).Concat(properties).DistinctBy(static entry => entry.Key)
            .Select(static entry => new StringStringEntryProto { Key = entry.Key, Value = entry.Value }));
        return model;
    }

    /// <summary>Removes the nodes and initializers that no output depends on.</summary>
    public static void RemoveUnused(GraphProto graph)
    {
        HashSet<string> used = [.. graph.Output.Select(static output => output.Name)];
        var nodes = new Stack<NodeProto>();
        foreach (NodeProto node in graph.Node.Reverse().Where(node => node.Output.Any(used.Contains)))
        {
            nodes.Push(node);
            used.UnionWith(node.Input);
        }

        TensorProto[] initializers = [.. graph.Initializer.Where(tensor => used.Contains(tensor.Name))];
        graph.Node.Clear();
        graph.Node.Add(nodes);
        graph.Initializer.Clear();
        graph.Initializer.Add(initializers);
    }

    public static AttributeProto Attribute(string name, object value) => value switch
    {
        bool flag => new() { Name = name, Type = AttributeType.Int, I = flag ? 1 : 0 },
        int number => new() { Name = name, Type = AttributeType.Int, I = number },
        long number => new() { Name = name, Type = AttributeType.Int, I = number },
        double number => new() { Name = name, Type = AttributeType.Float, F = (float)number },
        string text => new() { Name = name, Type = AttributeType.String, S = ByteString.CopyFromUtf8(text) },
        long[] numbers => new() { Name = name, Type = AttributeType.Ints, Ints = { numbers } },
        float[] numbers => new() { Name = name, Type = AttributeType.Floats, Floats = { numbers } },
        string[] texts => new() { Name = name, Type = AttributeType.Strings, Strings = { texts.Select(ByteString.CopyFromUtf8) } },
        _ => throw new ArgumentException($"the attribute {name} cannot hold a {value.GetType().Name}", nameof(value)),
    };

    private Value Shared(TensorProto tensor)
    {
        string key = tensor.ToByteString().ToBase64();
        return smallConstants.TryGetValue(key, out Value? known) ? known : smallConstants[key] = Constant(tensor);
    }

    private string Unique(string name) => Unique(names, name);

    /// <summary>Adds a name to those that are taken, with a suffix if it is one of them.</summary>
    public static string Unique(HashSet<string> names, string name)
    {
        string candidate = name;
        for (int suffix = names.Count; !names.Add(candidate); suffix++) candidate = $"{name}_{suffix}";
        return candidate;
    }
}
