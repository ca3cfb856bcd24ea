using System.Reflection;
using static TorchSharp.torch;
using Layer = TorchSharp.torch.nn.Module<TorchSharp.torch.Tensor, TorchSharp.torch.Tensor>;

namespace Skein.Training.Kernels;

/// <summary>
/// Runs a layer's hooks around a kernel that stands in for its <c>forward</c>. Adapters and strategies need these hooks, and TorchSharp's
/// layers are sealed.
/// </summary>
internal static class LayerHooks
{
    private static readonly FieldInfo Before = Find("module_pre_hooks"), OnInput = Find("pre_hooks");
    private static readonly FieldInfo OnOutput = Find("post_hooks"), After = Find("module_post_hooks");

    /// <summary>Does what <c>call</c> does before <c>forward</c>, and returns the input that <c>forward</c> would get.</summary>
    public static Tensor RunBefore(Layer layer, Tensor input)
    {
        foreach (Action<nn.Module> hook in List<Action<nn.Module>>(layer, Before)) hook(layer);
        foreach (var hook in List<Func<Layer, Tensor, Tensor?>>(layer, OnInput)) input = hook(layer, input) ?? input;
        return input;
    }

    /// <summary>Does what <c>call</c> does after <c>forward</c>, and returns the output of the call.</summary>
    public static Tensor RunAfter(Layer layer, Tensor input, Tensor output)
    {
        foreach (var hook in List<Func<Layer, Tensor, Tensor, Tensor?>>(layer, OnOutput)) output = hook(layer, input, output) ?? output;
        foreach (Action<nn.Module> hook in List<Action<nn.Module>>(layer, After)) hook(layer);
        return output;
    }

    /// <summary>Returns the number of hooks that may replace a layer's input.</summary>
    public static int CountInputHooks(Layer layer) => List<Func<Layer, Tensor, Tensor?>>(layer, OnInput).Count;

    /// <summary>Returns the number of hooks that may replace a layer's output.</summary>
    public static int CountOutputHooks(Layer layer) => List<Func<Layer, Tensor, Tensor, Tensor?>>(layer, OnOutput).Count;

    private static Dictionary<string, T>.ValueCollection List<T>(Layer layer, FieldInfo hooks) =>
        ((Dictionary<string, T>)hooks.GetValue(layer)!).Values;

    private static FieldInfo Find(string name) => TorchSharpInternals.FindField(typeof(Layer), name);
}
