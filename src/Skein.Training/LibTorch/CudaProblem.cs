using System.Runtime.InteropServices;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.LibTorch.Platforms;
using TorchSharp;

namespace Skein.Training.LibTorch;

/// <summary>The reason why this process cannot use a GPU.</summary>
/// <param name="Cause">What was found, as a clause.</param>
/// <param name="Remedy">What to do, as an imperative clause.</param>
internal sealed record CudaProblem(string Cause, string Remedy)
{
    private const string InstallDriver = "install an NVIDIA driver for CUDA 12.8 or later";

    /// <summary>Returns the problem, or null if LibTorch sees a GPU. Loads LibTorch, but never throws.</summary>
    /// <param name="buildAdvice">How to get a CUDA build of LibTorch, if none is loaded; null to advise a download.</param>
    public static CudaProblem? Find(string? buildAdvice = null)
    {
        if (NativeLibTorch.Status.Problem is null && CountGpus() > 0) return null;
        if (NativePlatform.Current.CudaDriver is not { } driver) return new("this system has no CUDA", "use Linux or Windows");
        bool isCudaBuild = NativeLibTorch.IsCudaBuild, hasDriver = NativeLibrary.TryLoad(driver, out _);
        if (isCudaBuild && NativeLibTorch.Status.Problem is { } problem)
        {
            return new("LibTorch is a CUDA build, but cannot be loaded", hasDriver ? problem : $"{InstallDriver}; also, {problem}");
        }

        return Describe(isCudaBuild, hasDriver, Environment.GetEnvironmentVariable("CUDA_VISIBLE_DEVICES"), buildAdvice);
    }

    /// <summary>Returns the number of GPUs that the loaded LibTorch sees.</summary>
    public static int CountGpus() => torch.cuda.is_available() ? torch.cuda.device_count() : 0;

    /// <summary>Runs a kernel on a visible GPU, which creates a CUDA context there. Returns the problem, or null if it ran.</summary>
    public static CudaProblem? Probe(int gpu)
    {
        try
        {
            using torch.Tensor one = torch.ones(1, device: new torch.Device(DeviceType.CUDA, gpu));
            using torch.Tensor result = one.cpu();
            return null;
        }
        catch (ExternalException error)
        {
            return DescribeFailedKernel(error.Message, gpu, GpuCard.Find(gpu));
        }
    }

    /// <summary>Restates the error of a GPU's first kernel without its C++ frames.</summary>
    internal static CudaProblem DescribeFailedKernel(string error, int gpu, GpuCard? card)
    {
        string device = card is null ? $"cuda:{gpu}" : $"cuda:{gpu} ({card})";
        if (!error.Contains("no kernel image", StringComparison.Ordinal))
        {
            string firstLine = error.Split('\n')[0].Trim();
            return new($"{device} cannot run a kernel: {firstLine}", "check its driver, free memory and other users with nvidia-smi");
        }

        string remedy = card?.Capability.Major switch
        {
            null => $"set {NativeLibTorch.FolderVariable} to the build for CUDA 12.6 if the card's compute capability is below 7.0, "
                + "and otherwise to the one for CUDA 12.8",
            < 5 => "select a card of compute capability 5.0 or later with CUDA_VISIBLE_DEVICES",
            < 7 => AdviseBuild("12.6"),
            _ => AdviseBuild(),
        };
        return new($"this build of LibTorch has no kernels for {device}", remedy);
    }

    /// <summary>Explains why LibTorch sees no GPU.</summary>
    /// <param name="isCudaBuild">Whether a CUDA build is loaded.</param>
    /// <param name="hasDriver">Whether the NVIDIA driver is installed.</param>
    /// <param name="visible">The value of <c>CUDA_VISIBLE_DEVICES</c>.</param>
    /// <param name="build">How to get a CUDA build; null to advise a download.</param>
    internal static CudaProblem Describe(
        bool isCudaBuild, bool hasDriver, string? visible, string? build) => (isCudaBuild, hasDriver) switch
        {
            (false, false) => new(
                "no NVIDIA driver and no CUDA build of LibTorch were found", $"{InstallDriver}; then {build ?? AdviseBuild()}"),
            (false, true) => new("the NVIDIA driver is installed, but no CUDA build of LibTorch is loaded", build ?? AdviseBuild()),
            (true, _) when visible is not null => new(
                $"LibTorch is a CUDA build, but finds no GPU with CUDA_VISIBLE_DEVICES='{visible}'",
                "set that variable to GPUs that nvidia-smi -L lists"),
            (true, false) => new("LibTorch is a CUDA build, but no NVIDIA driver was found", InstallDriver),
            (true, true) => new("LibTorch is a CUDA build, but finds no GPU", "check that nvidia-smi lists a GPU and CUDA 12.8 or later"),
        };

    private static string AdviseBuild(string cuda = "12.8")
    {
        string tag = "cu" + cuda.Replace(".", "", StringComparison.Ordinal);
        string prefix = OperatingSystem.IsWindows() ? "libtorch-win" : "libtorch";
        string url = $"https://download.pytorch.org/libtorch/{tag}/{prefix}-shared-with-deps-{LibTorchPackage.Version}%2B{tag}.zip";
        return $"download LibTorch {LibTorchPackage.Version} for CUDA {cuda} from {url} and set {NativeLibTorch.FolderVariable} to its "
            + "unpacked folder";
    }
}
