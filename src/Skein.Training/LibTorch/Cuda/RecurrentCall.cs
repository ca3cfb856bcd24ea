using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>The arguments of LibTorch's operator for an LSTM, a GRU or a plain RNN, and a way to run it that suits cuDNN.</summary>
internal sealed record RecurrentCall
{
    private static readonly Lazy<jit.CompilationUnit> Script = new(static () => TorchScript.Compile(WriteScript()));

    /// <summary>The names of the operators, in the order of cuDNN's modes.</summary>
    public static IReadOnlyList<string> Cells { get; } = ["rnn_relu", "rnn_tanh", "lstm", "gru"];

    /// <summary>The index into <see cref="Cells"/>.</summary>
    public required int Mode { get; init; }

    /// <summary>[time, batch, features], [batch, time, features], or if it is packed, [tokens, features].</summary>
    public required Tensor Input { get; init; }

    /// <summary>The number of sequences at each time step of a packed input; otherwise null.</summary>
    public required Tensor? BatchSizes { get; init; }

    /// <summary>The hidden state and an LSTM's cell state, each [layers × directions, batch, features].</summary>
    public required Tensor[] States { get; init; }

    public required Tensor[] Weights { get; init; }

    public required bool HasBiases { get; init; }

    public required int Layers { get; init; }

    public required double Dropout { get; init; }

    public required bool IsTraining { get; init; }

    public required bool IsBidirectional { get; init; }

    public required bool IsBatchFirst { get; init; }

    private int Directions => IsBidirectional ? 2 : 1;

    private long TimeSteps => BatchSizes?.numel() ?? Input.size(IsBatchFirst ? 1 : 0);

    /// <summary>Returns the output and the final states.</summary>
    /// <param name="type">The type to compute in.</param>
    /// <param name="areWeightsMoved">Whether the weights have left the one buffer in which cuDNN expects them.</param>
    public Tensor[] Run(ScalarType type, bool areWeightsMoved)
    {
        RecurrentCall call = this with
        {
            Input = Input.to(type),
            States = Array.ConvertAll(States, state => state.to(type)),
            Dropout = IsTraining && Layers > 1 ? Dropout : 0,
        };
        // A decoder calls the layer for each time step, and its backward pass would have to keep a copy of the weights for each.
        if (call.Dropout > 0 && TimeSteps > 1) return call.RunEachLayer();
        return call.Invoke(areWeightsMoved || Weights[0].dtype != type ? call.CopyWeights() : Weights);
    }

    private static string WriteScript()
    {
        const string flatten = """
            def flatten(weights: List[Tensor], stride: int, features: int, mode: int, hidden: int, projected: int, layers: int,
                        both: bool) -> Tensor:
                return torch._cudnn_rnn_flatten_weight(weights, stride, features, mode, hidden, projected, layers, False, both)


            """;
        return flatten + string.Concat(Cells.Select(WriteCall));

        static string WriteCall(string cell)
        {
            string states = cell == "lstm" ? "states" : "states[0]";
            string results = cell == "lstm" ? "output, hidden, memory" : "output, hidden";
            return $"""
                def run_{cell}(inputs: List[Tensor], states: List[Tensor], weights: List[Tensor], biases: bool, layers: int,
                        dropout: float, train: bool, both: bool, batch_first: bool) -> List[Tensor]:
                    if len(inputs) == 1:
                        {results} = torch.{cell}(inputs[0], {states}, weights, biases, layers, dropout, train, both, batch_first)
                    else:
                        {results} = torch.{cell}(inputs[0], inputs[1], {states}, weights, biases, layers, dropout, train, both)
                    return [{results}]


                """;
        }
    }

    // Skein seeds the generator in every step, so that a resumed or recomputed step gets the same masks. LibTorch would then wait for the
    // GPU and rebuild cuDNN's dropout state each time. The ordinary dropout between single layers has no such state.
    private Tensor[] RunEachLayer()
    {
        Tensor values = Input;
        List<Tensor[]> finalStates = [];
        foreach ((int layer, Tensor[] weights) in Weights.Chunk(Weights.Length / Layers).Index())
        {
            RecurrentCall single = this with
            {
                Input = layer == 0 ? values : nn.functional.dropout(values, Dropout),
                States = Array.ConvertAll(States, state => state.narrow(0, layer * Directions, Directions)),
                Weights = weights,
                Layers = 1,
                Dropout = 0,
            };
            Tensor[] results = single.Invoke(single.CopyWeights());
            values = results[0];
            finalStates.Add(results[1..]);
        }

        return [values, .. States.Select((_, kind) => cat([.. finalStates.Select(states => states[kind])]))];
    }

    // Given any other layout, LibTorch would make this copy itself, but with a warning in every call.
    private Tensor[] CopyWeights()
    {
        Tensor[] copies = Array.ConvertAll(Weights, weight => empty(weight.shape, Input.dtype, weight.device));
        // Older versions of cuDNN have no bfloat16.
        if (cuda.is_cudnn_available() && Input.dtype != bfloat16)
        {
            long hidden = States[^1].size(2);
            long projected = States[0].size(2) == hidden ? 0 : States[0].size(2);
            long stride = Weights.Length / (Layers * Directions);
            long features = Weights[0].size(1);
            Script.Value.invoke("flatten", copies, stride, features, (long)Mode, hidden, projected, (long)Layers, IsBidirectional);
        }

        foreach ((Tensor copy, Tensor weight) in copies.Zip(Weights)) copy.copy_(weight);
        return copies;
    }

    private Tensor[] Invoke(Tensor[] weights)
    {
        Tensor[] inputs = BatchSizes is null ? [Input] : [Input, BatchSizes];
        // TorchSharp would convert a double to a Scalar that a finalizer may free during the call.
        using Scalar dropout = Dropout.ToScalar();
        return (Tensor[])Script.Value.invoke(
            $"run_{Cells[Mode]}", inputs, States, weights, HasBiases, (long)Layers, dropout, IsTraining, IsBidirectional, IsBatchFirst);
    }
}
