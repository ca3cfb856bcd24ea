using Skein.Core;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Losses;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Gives a <see cref="DistributedLoop"/> on a GPU what a <see cref="Trainer"/> has there: float32 without TensorFloat-32, a
/// <see cref="LabelGuard"/>, cuDNN's benchmark and fused optimizers. It does nothing on the CPU.
/// </summary>
internal sealed class LoopGpu(LoopJob job) : IDisposable
{
    private readonly List<IDisposable?> settings = [];
    private LabelGuard? labels;
    private IDisposable? benchmark;

    /// <summary>Makes the settings, at the program's first loop.</summary>
    public void Attach()
    {
        if (labels is not null || job.Models.Gpu is not { } gpu) return;
        labels = LabelGuard.Create(gpu);
        if (job.Probe is not null) PrepareCheck();
        else if (job.Site is null) FuseOptimizers();
        settings.Add(Cudnn.UseFloat32(gpu));
    }

    /// <summary>Begins an iteration of the program's loop. Its end throws the errors that kernels could not.</summary>
    public IDisposable? BeginBody(LoopKind kind)
    {
        if (labels is null) return null;
        // An enclosing iteration must not have the shapes of all its inner ones searched.
        benchmark?.Dispose();
        bool trains = kind != LoopKind.Epochs && !job.Models.AreEvaluating;
        benchmark = trains && job.Probe is null ? Cudnn.BenchmarkFirstSteps() : null;
        IDisposable guarded = labels.Enter();
        return new OnDispose(() =>
        {
            benchmark?.Dispose();
            guarded.Dispose();
            RecurrentKernel.ThrowIfFailed();
        });
    }

    /// <inheritdoc cref="LabelGuard.Finish"/>
    public void CheckLabels() => labels?.Finish();

    public void Dispose()
    {
        benchmark?.Dispose();
        foreach (IDisposable? setting in settings) setting?.Dispose();
        labels?.Dispose();
    }

    private void FuseOptimizers() =>
        settings.AddRange(job.Models.Optimizers.Select(static known => FusedProgramStep.Install(known.Optimizer)));

    private void PrepareCheck()
    {
        // The rounding of TensorFloat-32 depends on the size of the batch, and could pass for a fault.
        backends.cuda.matmul.allow_tf32 = false;
        // The check turns a recurrent layer's dropout off with eval mode, in which cuDNN has no backward pass.
        IEnumerable<nn.Module> models = job.Models.All.Select(static model => model.Module).Concat(job.Extra.Modules);
        if (models.SelectMany(RecurrentLayers.OnGpu).Any()) settings.Add(Cudnn.Disable());
    }
}
