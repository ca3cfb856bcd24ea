using System.Runtime.InteropServices;
using Skein.Core.Platform;
using Skein.Training.LibTorch;
using Skein.Workloads.Trees;

namespace Skein.Cli.Doctor;

/// <summary>Loads each native library to see whether it is usable.</summary>
internal static class LibraryChecks
{
    private static readonly string[] MpiNames = ["libmpi.so.40", "libmpi.so"];

    public static Finding LibTorch()
    {
        const string Name = "libtorch";
        var status = NativeLibTorch.Status;
        bool isGiven = NativeLibTorch.GivenFolder is not null;
        if (status is { Problem: not null, Directory: null } && !isGiven && LibTorchPackage.Name is not null)
        {
            return Finding.Failed(
                Name, $"{LibTorchPackage.Version} was not found", "run skein doctor --fix (128 MB); skein train also downloads it");
        }

        var build = (NativeLibTorch.IsCudaBuild ? "CUDA build" : "CPU build") + (isGiven ? $" from {NativeLibTorch.FolderVariable}" : "");
        if (status.Problem is { } problem)
        {
            return Finding.Failed(Name, NativeLibTorch.IsCudaBuild ? $"the {build} cannot be loaded" : "cannot be loaded", problem);
        }

        var way = status.Rewritten ? "with TorchSharp's binding patched for a libstdc++ older than GCC 13" : "unmodified";
        return Finding.Ok(Name, $"{status.Version}, {build}, {way} ({status.Directory})");
    }

    // Loading LibTorch has checked the version.
    public static Finding? TorchSharp() =>
        NativeLibTorch.Status.Problem is null ? Finding.Ok("torchsharp", TorchSharpInternals.Version) : null;

    public static Finding? LightGbm()
    {
        const string Name = "lightgbm";
        if (NativeLibTorch.Status.Problem is not null) return null;
        return LightGbmLibrary.Problem is { } problem
            ? Finding.Absent(Name, problem, $"needed by trees and forecasts: {LightGbmLibrary.Remedy}")
            : Finding.Ok(Name, LightGbmLibrary.Version);
    }

    public static Finding Gpu(bool runsKernels)
    {
        if (!NativeLibTorch.IsCudaBuild && InstalledPyTorch.Find() is { } installed) return AdvisePyTorch(installed);
        CudaProblem? problem = CudaProblem.Find();
        if (problem is null && runsKernels)
        {
            problem = Enumerable.Range(0, CudaProblem.CountGpus()).Select(CudaProblem.Probe).OfType<CudaProblem>().FirstOrDefault();
        }

        return problem is null
            ? Finding.Ok("gpu", $"{CudaProblem.CountGpus()} visible to LibTorch; --device cuda gives each worker its own")
            : Finding.Absent("gpu", problem.Cause, $"needed by --device cuda: {problem.Remedy}");
    }

    /// <summary>Tells a user whose LibTorch is a CPU build how to use PyTorch's instead, or why that is not possible.</summary>
    internal static Finding AdvisePyTorch(InstalledPyTorch installed)
    {
        bool isUsable = LibTorchVersions.Accepts(installed.Version);
        string advice = $"use the LibTorch of your PyTorch {installed.Version} with this line, and add it to your shell's profile:";
        CudaProblem problem = CudaProblem.Find(isUsable ? advice : null)!;
        Finding finding = Finding.Absent("gpu", problem.Cause, $"needed by --device cuda: {problem.Remedy}");
        if (isUsable) return finding with { Command = ShellVariables.Assign(ShellVariables.UserShell, installed.ListVariables()) };

        string found = installed.Version is null ? "an older PyTorch" : $"PyTorch {installed.Version}";
        return finding with { Detail = $"{problem.Cause}; {installed.Folder} has {found}, but Skein needs {LibTorchVersions.Range}" };
    }

    public static Finding Mpi()
    {
        const string Name = "mpi";
        if (HostSystem.Refusal("the MPI transport", "use --transport tcp") is { } refusal) return Finding.Absent(Name, "not used", refusal);
        return Array.Find(MpiNames, name => NativeLibrary.TryLoad(name, out _)) is { } loaded
            ? Finding.Ok(Name, $"{loaded} can be loaded")
            : Finding.Absent(Name, "libmpi.so cannot be loaded", "needed by --transport mpi: apt-get install openmpi-bin libopenmpi-dev");
    }
}
