using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>
/// In-place operations on many tensors, like <c>torch._foreach_*</c>. On a GPU, each launches one operator for all tensors of a type.
/// </summary>
internal static class Foreach
{
    /// <summary>Copies each source into the target of the same shape, converting its type.</summary>
    public static void Copy(Tensor[] targets, Tensor[] sources)
    {
        using var noGradient = no_grad();
        foreach (var alike in targets.Zip(sources).GroupBy(static pair => (To: KindOf(pair.First), From: KindOf(pair.Second))))
        {
            if (alike.Key is { To.Device: DeviceType.CUDA, From.Device: DeviceType.CUDA })
            {
                ScriptedOperators.Call(
                    "copy", alike.Select(static pair => pair.First).ToArray(), alike.Select(static pair => pair.Second).ToArray());
                continue;
            }

            foreach ((Tensor target, Tensor source) in alike) target.copy_(source);
        }
    }

    public static void Scale(Tensor[] tensors, double factor) => Apply("scale", tensors, factor);

    /// <summary>Multiplies by a scalar on the tensors' GPU, without waiting for its value.</summary>
    public static void Scale(Tensor[] tensors, Tensor factor)
    {
        using DisposeScope scope = NewDisposeScope();
        // With a factor of another type, LibTorch would launch an operator for each tensor.
        foreach (var alike in tensors.GroupBy(KindOf))
        {
            ScriptedOperators.Call("scale_by_tensor", alike.ToArray(), factor.to(alike.Key.Type));
        }
    }

    /// <summary>Adds a multiple of each source to its target. One launch needs one type and device, and equal strides in a pair.</summary>
    public static void AddScaled(Tensor[] targets, Tensor[] sources, double factor) =>
        ScriptedOperators.Call("add_scaled", targets, sources, factor);

    /// <summary>Limits every element's absolute value.</summary>
    public static void Clamp(Tensor[] tensors, double limit) => Apply("clamp", tensors, limit);

    /// <summary>Returns the properties that the tensors of one launch must share.</summary>
    public static (DeviceType Device, int Index, ScalarType Type) KindOf(Tensor tensor) =>
        (tensor.device_type, tensor.device_index, tensor.dtype);

    private static void Apply(string function, Tensor[] tensors, double number)
    {
        foreach (var alike in tensors.GroupBy(KindOf)) ScriptedOperators.Call(function, alike.ToArray(), number);
    }
}
