using Skein.Training.Data;
using Skein.Training.Migrations;

namespace Skein.Training.Loop;

/// <summary>
/// Chooses the global batch size if the user has set none: the batch size of the fit's TorchSharp loader, or otherwise 64.
/// </summary>
internal sealed class DefaultBatchSize(TrainerState state)
{
    private const int Fallback = 64;

    private readonly EarlyBatchSize early = new(state);
    private bool hasWarned;

    /// <summary>The batch size of the running fit, or of the last fit.</summary>
    public int Value { get; private set; } = Fallback;

    /// <summary>Chooses the size for a fit, once any checkpoint to resume from has been found.</summary>
    public void Choose<TBatch>(Dataset<TBatch> data)
    {
        string? reason = early.Apply();
        Value = Fallback;
        if (data.LoaderBatchSize is not { } size) return;
        int loaders = data.IsOfThisRank ? state.Strategy.WorldSize : 1;
        if ((long)size * loaders == Fallback) return;
        // With several loaders, the ranks' sizes may differ, and each size may be meant as either local or global.
        if (reason is not null) Warn($"{reason}, so it keeps the batch size {Fallback} instead of the loader's {size}");
        else if (loaders > 1) Warn($"each rank has its own loader, so the global batch size is {Fallback}, not the loader's {size}");
        else Value = size;
    }

    private void Warn(string problem)
    {
        if (!hasWarned) state.Strategy.LoopCheck.Warn($"{problem}: set {nameof(Trainer.BatchSize)} to choose the size");
        hasWarned = true;
    }
}
