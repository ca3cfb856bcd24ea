using System.Collections.Frozen;

namespace Skein.Export.Gradients;

/// <summary>Reverse-mode automatic differentiation of an ONNX graph, whose result is again standard ONNX operators.</summary>
internal static class ReverseMode
{
    private static readonly FrozenDictionary<string, GradientRule> Rules =
        ElementwiseRules.All.Concat(IndexRules.All).Concat(LayerRules.All).Concat(WindowRules.All).ToFrozenDictionary();

    /// <summary>Appends the backward pass to a graph, and returns the gradient of a scalar with respect to one value.</summary>
    /// <param name="forward">The nodes of the forward pass, in topological order, which the graph contains under the same names.</param>
    /// <param name="values">Their types and shapes.</param>
    /// <param name="loss">The scalar.</param>
    /// <param name="variable">The name of the value.</param>
    /// <exception cref="NotSupportedException">An operator between the two has no rule; the message names it.</exception>
    public static Value Differentiate(
        IReadOnlyList<NodeProto> forward, IReadOnlyDictionary<string, ProbedValue> values, Value loss, string variable)
    {
        HashSet<string> dependent = [variable];
        foreach (NodeProto node in forward.Where(node => node.Input.Any(dependent.Contains)))
        {
            // Indices and masks are piecewise constant. A cast to another floating-point type is not, and is refused below.
            dependent.UnionWith(node.Output.Where(name => name.Length > 0 && (values[name].IsFloat || IsFloatCast(node))));
        }

        var gradients = new Dictionary<string, Value> { [loss.Name] = loss.Like(1) };
        foreach (NodeProto node in forward.Reverse().Where(node => node.Output.Any(gradients.ContainsKey)))
        {
            var step = new Backward(loss.Graph, values, node, [.. node.Output.Select(gradients.GetValueOrDefault)]);
            foreach ((int input, string name) in node.Input.Index().Where(input => dependent.Contains(input.Item)))
            {
                if (!values[name].IsFloat) throw step.Unsupported("for types other than float32");
                Value gradient = (Rules.GetValueOrDefault(node.OpType) ?? throw step.Unsupported())(step, input);
                gradients[name] = gradients.TryGetValue(name, out Value? other) ? other + gradient : gradient;
            }
        }

        return gradients.GetValueOrDefault(variable) ?? throw new NotSupportedException("the loss depends on no trainable parameter");
    }

    private static bool IsFloatCast(NodeProto node) => node.OpType == "Cast" && ((DataType)node.Attribute[0].I).IsFloat();
}
