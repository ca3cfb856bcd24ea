using System.Runtime.InteropServices;
using Skein.Training;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Workloads.Tasks;

/// <summary>Turns the output of a classifier or a regression model into predictions.</summary>
internal static class ModelScoring
{
    /// <summary>Runs a network on its device without gradients, and returns probabilities or unscaled numbers. Thread-safe.</summary>
    public static float[] Predict(nn.Module<Tensor, Tensor> model, Tensor features, Target target)
    {
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        Device device = DeviceOf(model);
        using IDisposable? exact = Cudnn.UseFloat32(device);
        // MKL's rounding depends on the input's alignment. LibTorch aligns a copy, but a managed array's address varies between runs.
        return Decode(model.call(features.to(device, copy: true)), target);
    }

    /// <summary>Runs a network on its device, on at most so many rows at once, and on fewer if a GPU runs out of memory.</summary>
    internal static Tensor Run(nn.Module<Tensor, Tensor> model, Tensor features, int? microBatch = null)
    {
        if (features.shape[0] > microBatch) return cat(Array.ConvertAll(features.split(microBatch.Value), part => Run(model, part)));
        try
        {
            using var scope = NewDisposeScope();
            Device device = DeviceOf(model);
            using IDisposable? exact = Cudnn.UseFloat32(device);
            return model.call(features.to(device)).alias().MoveToOuterDisposeScope();
        }
        catch (ExternalException error) when (
            DeviceOutOfMemoryException.IsCauseOf(error) && features.shape[0] > 1 && DeviceOf(model).type != TorchSharp.DeviceType.CPU)
        {
            return cat(Array.ConvertAll(features.chunk(2), half => Run(model, half)));
        }
    }

    /// <summary>Returns the device of a network's parameters; the CPU if it has none.</summary>
    internal static Device DeviceOf(nn.Module model) => model.parameters().FirstOrDefault()?.device ?? CPU;

    internal static float[] Decode(Tensor outputs, Target target)
    {
        float[] values = outputs.to(float32).ToArray<float>();
        target.Decode(values);
        return values;
    }
}
