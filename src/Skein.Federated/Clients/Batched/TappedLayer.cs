using Skein.Core;
using TorchSharp;
using TorchSharp.Modules;

namespace Skein.Federated.Clients.Batched;

/// <summary>Records a layer's input and output in a pass, from which the <see cref="RowGradients"/> of its parameters follow.</summary>
internal sealed class TappedLayer
{
    private readonly nn.Module<Tensor, Tensor> layer;
    private readonly List<(Tensor Input, Tensor Output)> calls = [];
    private readonly long weightCount;
    private double[]? table;

    private TappedLayer(nn.Module<Tensor, Tensor> layer, Parameter weight, Parameter? bias)
    {
        this.layer = layer;
        weightCount = weight.numel();
        Parameters = bias is null ? [weight] : [weight, bias];
    }

    /// <summary>Its weights, and its bias if it has one.</summary>
    public Parameter[] Parameters { get; }

    /// <summary>The output of the latest pass; null unless that has called the layer exactly once.</summary>
    public Tensor? Output => calls is [var only] ? only.Output : null;

    /// <summary>Returns null for a kind of layer whose gradients it cannot derive.</summary>
    public static TappedLayer? Of(nn.Module module) => module switch
    {
        Linear linear => new(linear, linear.weight, linear.bias),
        Embedding embedding => new(embedding, embedding.weight!, bias: null),
        Conv1d { groups: 1, stride: [1], dilation: [1], padding: [_], padding_mode: PaddingModes.Zeros } convolution =>
            new(convolution, convolution.weight, convolution.bias),
        _ => null,
    };

    /// <summary>Records the calls until the result is disposed. The tensors belong to the current dispose scope.</summary>
    public OnDispose Record()
    {
        calls.Clear();
        var hook = layer.register_forward_hook((_, input, output) =>
        {
            calls.Add((input, output));
            // The model may dispose the tensor that it gets.
            return output.alias();
        });
        return new(hook.remove);
    }

    /// <summary>Returns the gradients of the <see cref="Parameters"/>, given that of the <see cref="Output"/>.</summary>
    public IEnumerable<RowGradients> Derive(Tensor ofOutput)
    {
        Tensor input = calls[0].Input;
        yield return layer switch
        {
            Embedding => new EmbeddingGradients(ofOutput, input, table ??= new double[weightCount]),
            Conv1d convolution => OuterProducts.OfVectors(ofOutput.bmm(CutWindows(convolution, input)).flatten(1)),
            _ => new OuterProducts(ofOutput, input),
        };
        if (Parameters.Length > 1) yield return OuterProducts.OfVectors(layer is Conv1d ? ofOutput.sum(2) : ofOutput);
    }

    // From [rows, channels, length] to [rows, positions, channels × kernel].
    private static Tensor CutWindows(Conv1d convolution, Tensor input)
    {
        long padding = convolution.padding![0];
        Tensor padded = nn.functional.pad(input, (padding, padding));
        return padded.unfold(2, convolution.kernel_size[0], 1).transpose(1, 2).flatten(2);
    }
}
