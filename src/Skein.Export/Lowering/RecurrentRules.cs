namespace Skein.Export.Lowering;

/// <summary>RNN, LSTM and GRU, with any number of layers and both directions.</summary>
internal static class RecurrentRules
{
    public static void AddTo(OperatorTable table)
    {
        // PyTorch stacks an LSTM's gates as i, f, g, o and a GRU's as r, z, n. ONNX wants i, o, f, g and z, r, n.
        table.AddMany("lstm", c => Layers(c, "LSTM", [0, 3, 1, 2]));
        table.AddMany("gru", c => Layers(c, "GRU", [1, 0, 2], ("linear_before_reset", true)));
        table.AddMany("rnn_tanh", c => Layers(c, "RNN", [0]));
        table.AddMany("rnn_relu", c => Layers(c, "RNN", [0], ("activations", Enumerable.Repeat("Relu", c.Flag(7) ? 2 : 1).ToArray())));
    }

    // (input, initial states, weights, has_biases, num_layers, dropout, train, bidirectional, batch_first)
    private static Value[] Layers(Call call, string op, long[] gateOrder, params (string, object)[] attributes)
    {
        if (call[3] is not bool hasBiases) throw call.Unsupported("packed sequences have no translation; pass the padded batch");
        if (call.Flag(6) && call.Number(5) > 0) throw ActivationRules.IsRandom(call);
        (Value[] initial, Value[] weights, GraphBuilder graph) = (call.Tensors(1), call.Tensors(2), call.Graph);
        (int layers, int directions, int perDirection) = ((int)call.Int(4), call.Flag(7) ? 2 : 1, hasBiases ? 4 : 2);
        if (weights.Length != layers * directions * perDirection) throw call.Unsupported("proj_size has no translation");

        long hidden = weights[1].Shape[1];
        Value rows = graph.Ints([.. gateOrder.SelectMany(gate => GraphBuilder.Axes(gate * hidden, (gate + 1) * hidden))]);
        Value x = call.Flag(8) ? call.X.Transpose(1, 0, 2) : call.X;        // [length, batch, features]
        var final = new List<Value[]>();
        for (int first = 0; first < layers * directions; first += directions)
        {
            Value[] results = graph.Op(
                op, 1 + initial.Length,
                [
                    x, Stacked(first, 0), Stacked(first, 1), hasBiases ? graph.Concat(1, Stacked(first, 2), Stacked(first, 3)) : null, null,
                    .. initial.Select(state => state.Slice(0, first, first + directions)),
                ],
                [("hidden_size", hidden), ("direction", directions == 2 ? "bidirectional" : "forward"), .. attributes]);
            x = results[0].Transpose(0, 2, 1, 3).Reshape(0, 0, -1);         // from [length, directions, batch, hidden]
            final.Add(results[1..]);
        }

        Value output = call.Flag(8) ? x.Transpose(1, 0, 2) : x;
        return [output, .. initial.Select((_, i) => graph.Concat(0, [.. final.Select(states => states[i])]))];

        Value Stacked(int first, int kind) => graph.Concat(
            0, [.. Enumerable.Range(first, directions).Select(cell => weights[(cell * perDirection) + kind].Gather(rows, 0).Unsqueeze(0))]);
    }
}
