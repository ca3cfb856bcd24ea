using Skein.Export.Lowering;

namespace Skein.Export.Verification;

/// <summary>A rough estimate of the work and memory of one comparison, in values of an elementwise operator.</summary>
/// <param name="Overhead">The part that does not depend on sizes: calls, and reading the weights.</param>
/// <param name="Values">The part that does.</param>
/// <param name="Steps">The calls that recurrent layers make for each step, which take time but no memory.</param>
internal sealed record TraceCost(double Overhead, double Values, double Steps)
{
    private const double PerRun = 10_000, PerOperator = 1000, PerCopiedValue = 8;

    /// <summary>Returns the size of a pass's inputs and of all tensors that it computes, taken as float32.</summary>
    public static double CountBytes(Trace trace)
    {
        IEnumerable<int> values = trace.Nodes.Where(Allocates).SelectMany(static node => node.Outputs);
        return sizeof(float) * values.Sum(value => CountElements(trace, value));

        static bool Allocates(TraceNode node) => node.Kind == NodeKind.Input
            || (node is { Kind: NodeKind.Operator, IsInPlace: false } && !OperatorTable.Instance.IsView(node.Function));
    }

    public static TraceCost Of(Trace trace)
    {
        (double overhead, double values, double steps) = (PerRun, PerCopiedValue * trace.Outputs.Sum(Count), 0);
        foreach (TraceNode node in trace.Nodes)
        {
            double results = node.Outputs.Sum(Count);
            if (node.Kind == NodeKind.State) overhead += results;
            if (node.Kind == NodeKind.Input) values += PerCopiedValue * results;
            if (node.Kind != NodeKind.Operator) continue;
            overhead += PerOperator;
            bool isRecurrent = node.Function is "lstm" or "gru" or "rnn_tanh" or "rnn_relu";
            if (isRecurrent) steps += PerOperator * Count(node.Outputs[0]) / Shape(node.Outputs[0])[^1] * Shape(node.Outputs[1])[0];
            values += isRecurrent ? 8 * results : node.Function switch
            {
                // These hold a value for each pair of positions, which the trace does not show.
                "scaled_dot_product_attention" => 3 * results / Math.Max(1, Shape(node.Outputs[0])[^1]) * Shape(node.Inputs[1])[^2],
                "cdist" => results * Shape(node.Inputs[0])[^1],
                "_convolution" or "convolution" or "_convolution_mode" => 8 * results,
                _ => OperatorTable.Instance.IsView(node.Function) ? 0 : results,
            };
        }

        return new TraceCost(overhead, values, steps);

        long[] Shape(int value) => trace.Types[value]?.Shape ?? [];

        double Count(int value) => CountElements(trace, value);
    }

    private static double CountElements(Trace trace, int value) =>
        (trace.Types[value]?.Shape ?? []).Aggregate(1.0, static (product, size) => product * size);
}
