using System.Reflection;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Shrinking;

/// <summary>Makes one linear or convolutional layer compute with a rounded input and weight, until it is disposed.</summary>
internal sealed class QuantizedLayer : IDisposable
{
    private readonly nn.Module<Tensor, Tensor> layer;
    private readonly Action unhook;

    // The property's setter would dispose the parameter, and register the rounded copy in its place.
    private readonly FieldInfo? weightField;
    private Parameter? weight;

    /// <param name="layer">A layer for which <see cref="Supports"/> is true.</param>
    /// <param name="quantizeInput">Returns the input that the layer computes with.</param>
    public QuantizedLayer(nn.Module<Tensor, Tensor> layer, Func<Tensor, Tensor> quantizeInput)
    {
        this.layer = layer;
        if (layer is IQuantizableLinear own) own.QuantizesWeight = true;
        else weightField = TorchSharpInternals.FindField(layer.GetType(), "_weight");

        unhook = layer.register_forward_pre_hook((_, input) =>
        {
            SubstituteWeight();
            return quantizeInput(input);
        }).remove;
        unhook += layer.register_forward_hook(_ => RestoreWeight()).remove;
    }

    public static bool Supports(nn.Module module) => module is Linear or Convolution { transposed: false } or IQuantizableLinear;

    public void Dispose()
    {
        unhook();
        RestoreWeight();
        if (layer is IQuantizableLinear own) own.QuantizesWeight = false;
    }

    private void SubstituteWeight()
    {
        if (weightField is null) return;
        // It is still substituted if the last forward pass threw.
        RestoreWeight();
        weight = (Parameter)weightField.GetValue(layer)!;
        using Tensor rounded = FakeQuantization.Weight(weight);
        weightField.SetValue(layer, new Parameter(rounded, rounded.requires_grad));
    }

    private void RestoreWeight()
    {
        if (weight is null) return;
        ((Parameter)weightField!.GetValue(layer)!).Dispose();
        weightField.SetValue(layer, weight);
        weight = null;
    }
}
