using System.Runtime.CompilerServices;
using Skein.Core;
using Skein.Training.LibTorch.Cuda;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Leads the calls of a model's LSTMs, GRUs and RNNs on a GPU to the <see cref="RecurrentKernel"/>. Thread-safe.</summary>
internal static class RecurrentLayers
{
    // Whether each hooked layer's weights have left cuDNN's buffer. They do not return there after training, so the hooks stay too.
    private static readonly ConditionalWeakTable<nn.Module, StrongBox<bool>> Hooked = [];

    /// <summary>Returns a model's recurrent layers that are on a GPU.</summary>
    public static IEnumerable<nn.Module> OnGpu(nn.Module model) => ModuleTree.All(model).Where(static module =>
        module is LSTM or GRU or RNN && module.parameters().Any(static weights => weights.device_type == DeviceType.CUDA));

    /// <summary>Hooks the layers, unless they are hooked already.</summary>
    /// <param name="model">The model.</param>
    /// <param name="movesWeights">Whether the caller gives the weights other memory.</param>
    public static void Hook(nn.Module model, bool movesWeights)
    {
        foreach (nn.Module layer in OnGpu(model)) Hooked.GetValue(layer, HookLayer).Value |= movesWeights;
    }

    /// <summary>Stands in for a layer's hooks around its <c>forward</c>, so that it draws the same masks. Null without hooks.</summary>
    public static IDisposable? BeginForward(nn.Module layer)
    {
        if (!Hooked.TryGetValue(layer, out StrongBox<bool>? isMoved)) return null;
        RecurrentKernel.BeginCall(isMoved.Value);
        return new OnDispose(RecurrentKernel.EndCall);
    }

    /// <summary>Puts the weights of each layer into one buffer again, after they were copied one by one.</summary>
    public static void Flatten(nn.Module model)
    {
        foreach (nn.Module layer in OnGpu(model))
        {
            (layer as LSTM)?.flatten_parameters();
            (layer as GRU)?.flatten_parameters();
            (layer as RNN)?.flatten_parameters();
        }
    }

    private static StrongBox<bool> HookLayer(nn.Module layer)
    {
        RecurrentKernel.Register();
        var isMoved = new StrongBox<bool>();
        ModuleCalls.Observe(layer, () => RecurrentKernel.BeginCall(isMoved.Value), RecurrentKernel.EndCall);
        return isMoved;
    }
}
