using Skein.Collectives.Rendezvous;
using Skein.Core.Platform.Linux;
using Skein.Hosting.Launching;
using Skein.Training.LibTorch;

namespace Skein.Jobs.Settings;

/// <summary>Implements <c>skein train --workers auto</c> and <c>skein launch -n auto</c> for this host.</summary>
internal static class AutoWorkers
{
    /// <summary>Returns whether a job leaves its number of workers to this process. A launcher has already chosen it.</summary>
    /// <exception cref="UsageException">The workers do not run on this host.</exception>
    public static bool AreAskedBy(JobSpec spec)
    {
        if (spec is not { AutoWorkers: true, Workers: null }) return false;
        if (spec.Functions is not null) throw new UsageException("--workers auto cannot count the workers of --functions: pass a number");
        return !LauncherEnvironment.HasRank();
    }

    /// <summary>Places the workers of a job on its device.</summary>
    public static WorkerPlacement Place(JobSpec spec)
    {
        // Without any GPU, the one worker names the cause.
        return spec.Device == "cuda" ? WorkerPlacement.OnGpus(Math.Max(1, CountGpus())) : PlaceOnNodes();
    }

    /// <summary>Places the ranks of a program whose device is unknown.</summary>
    public static WorkerPlacement PlaceProgram()
    {
        int gpus = CountGpus();
        return gpus > 0 ? WorkerPlacement.OnGpus(gpus) : PlaceOnNodes();
    }

    private static WorkerPlacement PlaceOnNodes() => WorkerPlacement.OnNodes(NumaNodes.ListCores(), Environment.ProcessorCount);

    // A program may bring a CUDA build of LibTorch that this process lacks, and on Windows only CUDA can tell.
    private static int CountGpus()
    {
        int listed = new NodeLayout().CountGpus();
        return listed > 0 || NativeLibTorch.Status.Problem is not null ? listed : CudaProblem.CountGpus();
    }
}
