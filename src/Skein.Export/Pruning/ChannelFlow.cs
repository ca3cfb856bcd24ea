using System.Runtime.InteropServices;

namespace Skein.Export.Pruning;

/// <summary>
/// Follows each layer's output channels through a captured graph, to find everything that must shrink with them (Fang et al. 2023,
/// "DepGraph"). An operator without a rule here fixes the channels that reach it.
/// </summary>
internal sealed class ChannelFlow
{
    private static readonly HashSet<string> Elementwise =
    [
        "Identity", "Cast", "Relu", "LeakyRelu", "Elu", "Selu", "Celu", "Gelu", "Sigmoid", "HardSigmoid", "HardSwish", "Tanh", "Softplus",
        "Clip", "Neg", "Abs", "Exp", "Reciprocal",
    ];

    private readonly CapturedModel model;
    private readonly GraphIndex index;
    private readonly ChannelSets sets = new();
    private readonly Dictionary<string, Layout> layouts = [];

    // Parameters that an operator without a rule reads, such as an embedding table that is tied to a linear layer.
    private readonly HashSet<string> opaque = [];

    private ChannelFlow(CapturedModel model) => (this.model, index) = (model, new GraphIndex(model.Model.Graph));

    /// <param name="model">The captured module.</param>
    /// <param name="followsReshapes">Whether to assume that the C# code of a <c>view</c> does not hard-code the number of channels.</param>
    public static ChannelSets Analyze(CapturedModel model, bool followsReshapes)
    {
        var flow = new ChannelFlow(model);
        foreach (NodeProto node in model.Model.Graph.Node)
        {
            if ((followsReshapes || node.OpType != "Reshape") && flow.Follow(node)) continue;
            string module = GraphIndex.ModuleOf(node);
            string reason = $"they pass through {node.OpType}{(module.Length > 0 ? $" in {module}" : "")}";
            foreach (string input in node.Input) flow.Fix(input, reason);
            flow.opaque.UnionWith(node.Input);
        }

        foreach (ValueInfoProto output in model.Model.Graph.Output) flow.Fix(output.Name, "");
        foreach (ChannelAxis axis in flow.sets.Axes.Where(axis => flow.opaque.Contains(axis.Tensor) || axis.Tensor[0] == '/'))
        {
            flow.sets.Fix(
                axis.Channels, axis.Tensor[0] == '/' ? "they meet a tensor that is not a parameter" : $"'{axis.Tensor}' is shared");
        }

        return flow.sets;
    }

    private void Fix(string tensor, string reason) => sets.Fix(layouts.GetValueOrDefault(tensor)?.Channels ?? [], reason);

    private long[]? ShapeOf(string tensor) => index.Constant(tensor)?.Dims.ToArray() ?? model.Shapes.GetValueOrDefault(tensor);

    private bool Define(NodeProto node, Layout? layout)
    {
        if (layout is not null) layouts[node.Output[0]] = layout;
        return layout is not null;
    }

    private bool Follow(NodeProto node)
    {
        if (index.AsLayer(node) is { } layer) return Define(node, Layer(layer));
        if (node.OpType is "Add" or "Sub" or "Mul" or "Div" or "PRelu") return Define(node, Combine(node));
        if (node.OpType == "Concat") return Define(node, Concatenate(node));
        // A linear layer reads its weight through this node.
        if (node.OpType == "Transpose" && index.ConsumersOf(node.Output[0]).All(next => index.AsLayer(next)?.Transpose == node))
        {
            return true;
        }

        if (node.Input.Count == 0 || !layouts.TryGetValue(node.Input[0], out Layout? input)) return false;
        if (node.OpType == "Shape") return true;
        if (node.OpType == "BatchNormalization" && input.Axis == 1 && node.Input.Skip(1).All(name => index.Constant(name) is not null))
        {
            foreach (string state in node.Input.Skip(1)) sets.Attach(state, 0, input.Channels);
            return Define(node, input);
        }

        return Define(node, node.OpType switch
        {
            "MaxPool" or "AveragePool" or "GlobalMaxPool" or "GlobalAveragePool" when input.Axis == 1 && node.Output.Count == 1 => input,
            "Flatten" or "Reshape" or "Squeeze" or "Unsqueeze" => Reshape(node, input),
            "Transpose" => input with { Axis = GraphIndex.Attribute(node, "perm")!.Ints.IndexOf(input.Axis) },
            "ReduceMean" or "ReduceMax" or "ReduceSum" => Reduce(node, input),
            _ => Elementwise.Contains(node.OpType) ? input : null,
        });
    }

    private Layout? Layer(WeightedLayer layer)
    {
        Layout? input = layouts.GetValueOrDefault(layer.Node.Input[0]);
        int? rank = layer.IsConvolution ? layer.Weight.Dims.Count : input?.Rank ?? ShapeOf(layer.Node.Input[0])?.Length;
        if (layer.Node.OpType == "Gemm") rank = 2;
        int axis = layer.IsConvolution ? 1 : (rank ?? 0) - 1;
        if (input is not null && input.Axis != axis) Fix(layer.Node.Input[0], $"{GraphIndex.ModuleOf(layer.Node)} works on another axis");
        int[]? inputs = input?.Axis == axis ? input.Channels : null;
        long groups = GraphIndex.Attribute(layer.Node, "group")?.I ?? 1;

        // A depthwise convolution has one filter for each channel, and loses it with the channel.
        bool isDepthwise = groups > 1 && groups == layer.Outputs && layer.Weight.Dims[1] == 1;
        if (rank is null || (groups > 1 && !isDepthwise) || (isDepthwise && inputs is null))
        {
            opaque.Add(layer.Weight.Name);
            return null;
        }

        int[] outputs = isDepthwise ? inputs! : sets.Create(layer.Outputs, GraphIndex.ModuleOf(layer.Node));
        if (!isDepthwise)
        {
            inputs ??= sets.CreateFixed(layer.Weight.Dims[1 - layer.OutputAxis], $"'{layer.Weight.Name}' is shared");
            sets.Attach(layer.Weight.Name, 1 - layer.OutputAxis, inputs, reads: true);
        }

        sets.Attach(layer.Weight.Name, layer.OutputAxis, outputs);
        if (layer.Bias is not null) sets.Attach(layer.Bias.Name, 0, outputs);
        return new Layout(rank.Value, axis, outputs);
    }

    // A residual connection, a gate or a parameter for each channel.
    private Layout? Combine(NodeProto node)
    {
        Layout? widest = node.Input.Select(name => layouts.GetValueOrDefault(name))
            .OfType<Layout>().MaxBy(static one => one.Channels.Length);
        if (widest is null) return null;
        int rank = widest.Rank, fromEnd = widest.Rank - widest.Axis;
        foreach (string name in node.Input)
        {
            Layout? other = layouts.GetValueOrDefault(name);
            if (other is not null && other.Rank - other.Axis == fromEnd && other.Channels.Length == widest.Channels.Length)
            {
                sets.Join(widest.Channels, other.Channels);
                rank = Math.Max(rank, other.Rank);
                continue;
            }

            if (ShapeOf(name) is not { } shape) return null;
            rank = Math.Max(rank, shape.Length);
            long size = shape.Length < fromEnd ? 1 : shape[^fromEnd];
            if (size == 1) Fix(name, $"they are broadcast by {node.OpType}");
            else if (size == widest.Channels.Length && index.Constant(name) is not null)
            {
                sets.Attach(name, shape.Length - fromEnd, widest.Channels);
            }
            else return null;
            if (size == 1) opaque.Add(name);
        }

        return new Layout(rank, rank - fromEnd, widest.Channels);
    }

    private Layout? Concatenate(NodeProto node)
    {
        Layout?[] parts = [.. node.Input.Select(name => layouts.GetValueOrDefault(name))];
        if (parts.OfType<Layout>().FirstOrDefault() is not { } first) return null;
        if ((GraphIndex.Attribute(node, "axis")!.I + first.Rank) % first.Rank != first.Axis
            || parts.Zip(node.Input).Any(part => part.First is null ? ShapeOf(part.Second) is null : part.First.Axis != first.Axis))
        {
            return null;
        }

        opaque.UnionWith(node.Input);
        IEnumerable<int> channels = parts.Zip(node.Input).SelectMany(part =>
            part.First?.Channels
                ?? sets.CreateFixed(ShapeOf(part.Second)![first.Axis], "they are added to channels that no layer produces"));
        return first with { Channels = [.. channels] };
    }

    // Either the axes after the channels are rearranged, or they are flattened into the channels.
    private Layout? Reshape(NodeProto node, Layout input)
    {
        if (ShapeOf(node.Input[0]) is not { } from || ShapeOf(node.Output[0]) is not { } to) return null;
        if (to.Length <= input.Axis || !from.Take(input.Axis).SequenceEqual(to.Take(input.Axis))) return null;
        if (to[input.Axis] == from[input.Axis]) return input with { Rank = to.Length };
        int positions = (int)(to[input.Axis] / from[input.Axis]);
        return to.Length != input.Axis + 1 ? null
            : new Layout(to.Length, input.Axis, [.. input.Channels.SelectMany(channel => Enumerable.Repeat(channel, positions))]);
    }

    private Layout? Reduce(NodeProto node, Layout input)
    {
        if (node.Input.Count < 2 || index.Constant(node.Input[1]) is not { } listed) return null;
        long[] axes = [.. MemoryMarshal.Cast<byte, long>(listed.RawData.Span).ToArray().Select(axis => (axis + input.Rank) % input.Rank)];
        return axes.Contains(input.Axis) ? null
            : GraphIndex.Attribute(node, "keepdims")?.I is null or 1 ? input
            : input with { Rank = input.Rank - axes.Length, Axis = input.Axis - axes.Count(axis => axis < input.Axis) };
    }

    /// <summary>Where a tensor has its channels, and which they are.</summary>
    private sealed record Layout(int Rank, int Axis, int[] Channels);
}
