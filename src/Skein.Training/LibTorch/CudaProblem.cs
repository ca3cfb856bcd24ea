using System.Runtime.InteropServices;
using TorchSharp;

namespace Skein.Training.LibTorch;

/// <summary>The reason why this process cannot use a GPU.</summary>
/// <param name="Cause">What was found, as a clause.</param>
/// <param name="Remedy">What to do, as an imperative clause.</param>
internal sealed record CudaProblem(string Cause, string Remedy)
{
    private const string InstallDriver = "install an NVIDIA driver for CUDA 12.8 or later";

    private const string GetCudaBuild =
        $"download LibTorch {LibTorchPackage.Version} for CUDA 12.8 from https://pytorch.org, unpack it, "
        + $"and set {NativeLibTorch.FolderVariable} to its folder";

    /// <summary>Returns the problem, or null if LibTorch sees a GPU. Loads LibTorch, but never throws.</summary>
    public static CudaProblem? Find()
    {
        if (NativeLibTorch.Status.Problem is null && CountGpus() > 0) return null;
        if (NativePlatform.Current.CudaDriver is not { } driver) return new("this system has no CUDA", "use Linux or Windows");
        bool isCudaBuild = NativeLibTorch.IsCudaBuild, hasDriver = NativeLibrary.TryLoad(driver, out _);
        if (isCudaBuild && NativeLibTorch.Status.Problem is { } problem)
        {
            return new("LibTorch is a CUDA build, but cannot be loaded", hasDriver ? problem : $"{InstallDriver}; also, {problem}");
        }

        return Describe(isCudaBuild, hasDriver, Environment.GetEnvironmentVariable("CUDA_VISIBLE_DEVICES"));
    }

    /// <summary>Returns the number of GPUs that the loaded LibTorch sees.</summary>
    public static int CountGpus() => torch.cuda.is_available() ? torch.cuda.device_count() : 0;

    /// <summary>Explains why LibTorch sees no GPU.</summary>
    /// <param name="isCudaBuild">Whether a CUDA build is loaded.</param>
    /// <param name="hasDriver">Whether the NVIDIA driver is installed.</param>
    /// <param name="visible">The value of <c>CUDA_VISIBLE_DEVICES</c>.</param>
    internal static CudaProblem Describe(bool isCudaBuild, bool hasDriver, string? visible) => (isCudaBuild, hasDriver) switch
    {
        (false, false) => new("no NVIDIA driver and no CUDA build of LibTorch were found", $"{InstallDriver}; then {GetCudaBuild}"),
        (false, true) => new("the NVIDIA driver is installed, but no CUDA build of LibTorch is loaded", GetCudaBuild),
        (true, _) when visible is not null => new(
            $"LibTorch is a CUDA build, but finds no GPU with CUDA_VISIBLE_DEVICES='{visible}'",
            "set that variable to GPUs that nvidia-smi -L lists"),
        (true, false) => new("LibTorch is a CUDA build, but no NVIDIA driver was found", InstallDriver),
        (true, true) => new("LibTorch is a CUDA build, but finds no GPU", "check that nvidia-smi lists a GPU and CUDA 12.8 or later"),
    };
}
