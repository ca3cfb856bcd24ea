using Skein.Training.Strategies;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>
/// Protects batch norm from an epoch's incomplete last batch. A rank may get a single sample of that batch, whose variance is NaN. The
/// callback saves <c>running_var</c> before the step, and afterwards restores the elements that have become NaN.
/// </summary>
/// <remarks>
/// <see cref="BatchNormHooks"/> prevent the NaN too, but hooks do not run if the model calls a layer's <c>forward</c> directly.
/// </remarks>
internal sealed class LastBatchCallback(StepBatch batch, int batchSize) : ITrainerCallback
{
    private readonly List<(Tensor Variance, Tensor Before)> saved = [];
    private BatchNorm[] layers = [];

    public void OnFitStart(FitContext fit) => layers = [.. ModuleTree.All(fit.Model).Select(ModuleTree.Unwrap).OfType<BatchNorm>()];

    public void OnStepStart(FitContext fit)
    {
        if (batch.GlobalSize >= batchSize) return;
        foreach (BatchNorm layer in layers)
        {
            if (layer.running_var is { } variance) saved.Add((variance, variance.clone().DetachFromDisposeScope()));
        }
    }

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        foreach ((Tensor variance, Tensor before) in saved)
        {
            using DisposeScope scope = NewDisposeScope();
            variance.copy_(where(variance.isnan(), before, variance));
            before.Dispose();
        }

        saved.Clear();
    }

    public void OnFitInterrupted(FitContext fit, Exception? exception)
    {
        foreach ((_, Tensor before) in saved) before.Dispose();
    }
}
