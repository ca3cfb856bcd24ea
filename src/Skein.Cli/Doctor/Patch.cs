using Skein.Export.Capture;
using Skein.Training;
using Skein.Training.CustomLoops;
using Skein.Training.CustomLoops.Check;
using Skein.Training.Kernels;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;
using Skein.Training.LibTorch.Probes;
using Skein.Training.Models;
using Skein.Training.Optimizers;
using Skein.Training.Strategies.Sharded;
using Skein.Workloads.Trees.Federated;
using TorchSharp;

namespace Skein.Cli.Doctor;

/// <summary>A place where Skein changes a dependency, or relies on its internals.</summary>
/// <param name="Name">Its name in docs/reference/security.md, which says why it exists.</param>
/// <param name="Probe">Throws if it does not work with the loaded libraries.</param>
internal sealed record Patch(string Name, Action Probe)
{
    private Patch(PatchProbe probe) : this(probe.Name, () => PatchProbe.Expect(probe.Passes, probe.Failure!)) { }

    public static IReadOnlyList<Patch> All { get; } =
    [
        new("handle-lifetimes", HandleLifetimes.Probe)
        {
            Purpose = "keeps operands alive during native calls",
            Fallback = "a garbage collection can free an operand that is in use",
        },
        new("older-libstdc++", NativeLibTorch.Load)
        {
            Purpose = "loads TorchSharp's binding with GCC 12's libstdc++",
            Fallback = "LibTorch is not loaded",
            IsNeeded = static () => NativeLibTorch.Status.Rewritten,
        },
        new("private-fields", TorchSharpInternals.Probe)
        {
            Purpose = "reaches the hooks, weights and sizes of TorchSharp's layers",
            Fallback = "the feature that needs the field is refused",
        },
        new("borrowed-tensors", BorrowedTensor.Probe)
        {
            Purpose = "makes tensors over shared buffers",
            Fallback = "distributed training cannot be used",
        },
        new(LockedTensor.Probe)
        {
            Purpose = "makes reading a sharded parameter an error",
            Fallback = "ZeRO stage 3 is refused",
        },
        new(TensorStorage.Probe)
        {
            Purpose = "frees gathered parameters on a GPU",
            Fallback = "ZeRO stage 3 is refused on GPUs",
        },
        new("native-casts", NativeCasts.Probe)
        {
            Purpose = "makes casting a sharded layer an error",
            Fallback = "module.to on a model under ZeRO stage 3 can abort the process",
            IsNeeded = static () => NativeCasts.IsNeeded,
        },
        new(BackwardThread.Probe)
        {
            Purpose = "keeps a GPU's backward pass on the calling thread",
            Fallback = "training on GPUs is refused",
        },
        new(AutogradHooks.Probe)
        {
            Purpose = "reduces the gradients inside a program's own backward pass",
            Fallback = "DistributedLoop is refused",
        },
        new(OptimizerGateProbe.Probe)
        {
            Purpose = "keeps a program's optimizer from applying an incomplete gradient",
            Fallback = "DistributedLoop is refused",
        },
        new(NoiseSwitchProbe.Probe)
        {
            Purpose = "turns a program's random numbers off during its check",
            Fallback = "skein launch cannot check a program that draws random numbers",
        },
        new(OperatorKernels.Probe)
        {
            Purpose = "gives LibTorch's operators kernels in C#",
            Fallback = "a launched loop keeps LibTorch's slower dropout and attention",
        },
        new(CompositeKernelProbes.Dropout)
        {
            Purpose = "speeds up dropout in a launched loop on the CPU",
            Fallback = "such a loop keeps LibTorch's dropout and attention",
        },
        new(CompositeKernelProbes.Attention)
        {
            Purpose = "speeds up short attention in a launched loop on the CPU",
            Fallback = "such a loop keeps LibTorch's dropout and attention",
        },
        new(CompositeKernelProbes.Errors)
        {
            Purpose = "reports the errors of those two kernels",
            Fallback = "an error in their operators does not name its cause",
        },
        new(CastKernel.Probe)
        {
            Purpose = "frees autocast's copies of the weights under ZeRO stage 3",
            Fallback = "ZeRO stage 3 refuses mixed precision",
        },
        new(TorchScript.Probe)
        {
            Purpose = "calls the operators that TorchSharp does not wrap",
            Fallback = "training on GPUs, sharding and DistributedLoop are refused",
        },
        new("autocast", Autocast.Probe)
        {
            Purpose = "switches mixed precision on",
            Fallback = "mixed precision is refused",
        },
        new("deterministic", DeterministicKernels.Probe)
        {
            Purpose = "selects deterministic kernels",
            Fallback = "deterministic kernels are refused",
        },
        new(GpuProbes.Allocator)
        {
            Purpose = "reads and empties the cache of a GPU's memory",
            Fallback = "a GPU's memory has no statistics, and its cache stays",
            IsNeeded = HasGpu,
        },
        new(GpuProbes.CudnnSwitches)
        {
            Purpose = "lets cuDNN choose its fastest algorithms",
            Fallback = "cuDNN keeps its default settings",
            IsNeeded = HasGpu,
        },
        new(GpuProbes.Recurrent)
        {
            Purpose = "keeps recurrent layers out of float16 under bf16-mixed",
            Fallback = "LSTMs, GRUs and RNNs must not be trained on a GPU",
            IsNeeded = HasGpu,
        },
        new(GpuProbes.Labels)
        {
            Purpose = "names a label that is out of range on a GPU",
            Fallback = "models with a cross-entropy loss must not be trained on a GPU",
            IsNeeded = HasGpu,
        },
        new("onednn", OneDnnMatmul.Probe)
        {
            Purpose = "multiplies faster on AMD processors",
            Fallback = "MKL multiplies instead",
            IsNeeded = static () => OneDnnMatmul.IsNeeded,
        },
        new("allocator-count", static () => ProcessMemory.Current.Start())
        {
            Purpose = "counts tensors' memory on Windows",
            Fallback = "skein plan cannot profile a model",
            IsNeeded = static () => NativePlatform.Current is WindowsPlatform,
        },
        new(CaptureProbes.Tracer)
        {
            Purpose = "records a network's operators for export",
            Fallback = "only trees, forecasts and recommenders can be exported",
        },
        new(CaptureProbes.Matmul)
        {
            Purpose = "makes a wrong shape an error during export",
            Fallback = "only trees, forecasts and recommenders can be exported",
        },
        new("module-code", ModuleCode.Probe)
        {
            Purpose = "finds layers that a model uses without their hooks",
            Fallback = "ZeRO stage 3 and activation checkpointing need their layers named",
        },
        new("optimizer-code", ProbeOptimizerCode)
        {
            Purpose = "finds custom optimizers that need whole parameters",
            Fallback = "such an optimizer is not refused, and trains a sharded model wrongly",
        },
        new("closures", RepeatedInitialization.Probe)
        {
            Purpose = "repeats a deferred layer's initialization",
            Fallback = "a layer that comes out differently is refused",
        },
        new("tree-messages", static () => RootMessage.Probe())
        {
            Purpose = "pools LightGBM's sums over a federation's sites",
            Fallback = "federated trees are refused, and without glibc's allocator other trees too",
        },
    ];

    public required string Purpose { get; init; }

    /// <summary>The consequence of a failed probe.</summary>
    public required string Fallback { get; init; }

    public Func<bool> IsNeeded { get; init; } = static () => true;

    /// <summary>Runs the probe. LibTorch must be loaded.</summary>
    public Finding Check()
    {
        try
        {
            if (!IsNeeded()) return Finding.Ok(Name, $"not needed here ({Purpose})");
            Probe();
            return Finding.Ok(Name, Purpose);
        }
        catch (Exception error) when (error is NotSupportedException or InvalidOperationException or IOException or TypeLoadException)
        {
            return Finding.Absent(Name, error.Message, $"without it, {Fallback}");
        }
    }

    private static bool HasGpu() => CudaProblem.CountGpus() > 0;

    // The example is here because the reader skips the code of its own assembly.
    private static void ProbeOptimizerCode()
    {
        Func<torch.Tensor, torch.Tensor> normalize = static gradient => gradient / gradient.norm();
        var code = new OptimizerCode(ReachableCode.Find(normalize));
        if (code.FindWholeTensorUse() is null) throw new NotSupportedException("a known call of norm was not found in a method's IL");
    }
}
