using Skein.Core.Runs;
using Skein.Training.LibTorch.Cuda;
using Skein.Workloads.Pretrained;
using TorchSharp;

namespace Skein.Workloads.Trained.Language;

/// <summary>Chooses the dtype in which a stored language model runs, unless the user names one.</summary>
internal static class InferenceDtype
{
    /// <summary>
    /// Returns bfloat16 on a GPU that has it, if the model names that precision: its run has trained in it, or else its Hugging Face
    /// configuration has that dtype. Any other model computes in float32.
    /// </summary>
    /// <param name="path">The run directory or the model's folder.</param>
    /// <param name="pretrained">The Hugging Face model; null for a built-in one.</param>
    /// <param name="device">The device that runs it.</param>
    public static WeightDtype Choose(string path, PretrainedModel? pretrained, Device device)
    {
        if (device.type != DeviceType.CUDA) return WeightDtype.AsStored;
        if (GpuCard.Find(Math.Max(0, device.index)) is { HasBFloat16: false }) return WeightDtype.AsStored;
        string? stored = (pretrained?.ConfigJson["dtype"] ?? pretrained?.ConfigJson["torch_dtype"])?.ToString();
        string? named = FindTrainingPrecision(path) ?? stored;
        return named is "bf16" or "bf16-mixed" or "bfloat16" ? WeightDtype.BFloat16 : WeightDtype.AsStored;
    }

    private static string? FindTrainingPrecision(string path)
    {
        string folder = Path.TrimEndingDirectorySeparator(Path.GetFullPath(path));
        string run = Path.GetFileName(folder) == ModelFolder.Name ? Path.GetDirectoryName(folder)! : folder;
        return RunReader.IsRun(run) ? RunReader.ReadObject(run, RunFiles.Configuration).Text("precision") : null;
    }
}
