using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Products;

/// <summary>
/// Calls the linear layers of built-in networks. Where weights or products have half precision, <see cref="MixedLinear"/> or
/// <see cref="WidenedLinear"/> may stand in for the layer's own <c>forward</c>, which is the reference. Thread-safe.
/// </summary>
internal static class HalfLinear
{
    /// <summary>The number of a weight's elements that <see cref="WidenedLinear"/> widens at a time.</summary>
    internal const long BlockElements = 4 << 20;

    /// <summary>Returns whether matrix products of this tensor are faster after widening it to float32.</summary>
    public static bool IsSlowFor(Tensor operand) =>
        !BFloat16Support.HasAvx512 && !Autocast.IsOn && operand is { dtype: ScalarType.BFloat16, device_type: DeviceType.CPU };

    /// <summary>Does what <c>layer.call(input)</c> does, hooks included.</summary>
    public static Tensor Call(nn.Module<Tensor, Tensor> layer, Tensor input) => Call(layer, ref input, isShared: false);

    /// <summary>
    /// Does the same for an input that a later layer reads too. It may replace the input by a tensor of the same values, through which the
    /// later layer's gradient comes back to this layer. This layer's product then adds to that gradient, which saves a pass.
    /// </summary>
    public static Tensor CallSharing(nn.Module<Tensor, Tensor> layer, ref Tensor input) => Call(layer, ref input, isShared: true);

    private static Tensor Call(nn.Module<Tensor, Tensor> layer, ref Tensor input, bool isShared)
    {
        if (layer is not Linear linear) return layer.call(input);
        bool isMixed = MixedLinear.Suits(linear, input);
        if (!isMixed && !WidenedLinear.Suits(linear, input)) return layer.call(input);

        using DisposeScope scope = NewDisposeScope();
        // A program's hook may change the values for this layer alone.
        bool passesOn = isMixed && isShared && (LayerHooks.CountInputHooks(layer) == 0 || !ModuleCalls.HasProgramHooks(layer));
        Tensor hooked = LayerHooks.RunBefore(layer, input);
        (Tensor output, Tensor? passedOn) =
            isMixed ? MixedLinear.Apply(linear, hooked, passesOn) : (WidenedLinear.Apply(linear, hooked), null);
        if (passedOn is not null) input = passedOn.MoveToOuterDisposeScope();
        return LayerHooks.RunAfter(layer, hooked, output).MoveToOuterDisposeScope();
    }
}
