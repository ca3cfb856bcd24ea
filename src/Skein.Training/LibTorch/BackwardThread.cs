using Skein.Training.LibTorch.Probes;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>
/// Keeps backward passes on the calling thread, like <c>torch.autograd.set_multithreading_enabled(False)</c>. Autograd's own thread for a
/// GPU has no dispose scope, so the tensors of a C# function there would stay on the device until a garbage collection.
/// </summary>
internal static unsafe class BackwardThread
{
    // c10::AutogradState has an optional pair of pointers, and then its flags as bits. Linux builds export no setter for them.
    private const int FlagsOffset = 24, GradMode = 1, InferenceMode = 2, ForwardGradMode = 4, Multithreading = 8;

    private static readonly Lazy<nint> StateOfThread = new(static () => NativeLibTorch.FindExport(
        new("_ZN3c1013AutogradState13get_tls_stateEv", "?get_tls_state@AutogradState@c10@@SAAEAU12@XZ")));

    private static readonly Lazy<nint> KeepGraph = new(static () => NativeLibTorch.FindExport(
        new("_ZN5torch8autograd33get_current_graph_task_keep_graphEv", "?get_current_graph_task_keep_graph@autograd@torch@@YA_NXZ")));

    public static PatchProbe Probe { get; } = new("backward-thread", Test);

    /// <summary>Whether this thread's backward pass has <c>retain_graph</c>; true if LibTorch does not tell.</summary>
    public static bool RetainsGraph => KeepGraph.Value == 0 || ((delegate* unmanaged<byte>)KeepGraph.Value)() != 0;

    private static ref byte Flags => ref ((delegate* unmanaged<byte*>)StateOfThread.Value)()[FlagsOffset];

    /// <summary>Changes this thread's setting for good, if a model's <paramref name="parameter"/> is on a GPU.</summary>
    /// <exception cref="NotSupportedException">The <see cref="Probe"/> has failed.</exception>
    public static void UseCaller(Tensor parameter)
    {
        if (parameter.device_type != DeviceType.CUDA) return;
        Probe.Require("training on a GPU");
        Flags &= byte.MaxValue - Multithreading;
    }

    private static void Test()
    {
        PatchProbe.Expect(StateOfThread.Value != 0 && Shows(true) && Shows(false), "c10::AutogradState has an unknown layout");

        // Inference mode turns the other three flags off, and leaving it turns them on.
        static bool Shows(bool isInference)
        {
            const int others = GradMode | ForwardGradMode | Multithreading;
            using var mode = inference_mode(isInference);
            return (Flags & (others | InferenceMode)) == (isInference ? InferenceMode : others);
        }
    }
}
