using Skein.Training.Checkpointing;
using Skein.Training.Data;

namespace Skein.Training;

/// <summary>Chooses the batch size of a trainer that was given none: that of the fit's TorchSharp loader, or otherwise 64.</summary>
/// <remarks>
/// Releases before 0.5.0 took 64 with a loader too. Their runs keep it, and mark their later checkpoints and the state of their elastic
/// survivors, so that a second resume keeps it as well.
/// </remarks>
internal sealed class DefaultBatchSize(TrainerState state)
{
    private const int Fallback = 64;

    private static readonly Version FirstWithLoaderSize = new(0, 5, 0);
    private static readonly Func<IEnumerable<StateTensor>> LegacyMarker = static () => [StateTensor.OfNumbers(StateKinds.BatchSize, [Fallback])];

    private bool isLegacyRun;
    private bool hasWarned;

    /// <summary>The size in the running fit, or in the last one.</summary>
    public int Value { get; private set; } = Fallback;

    /// <summary>Chooses the size for a fit, once any checkpoint to resume from has been found.</summary>
    public void Choose<TBatch>(Dataset<TBatch> data)
    {
        isLegacyRun |= ResumesLegacyRun();
        if (isLegacyRun && !state.Strategy.AddedState.Contains(LegacyMarker)) state.Strategy.AddedState.Add(LegacyMarker);
        Value = Fallback;
        if (data.LoaderBatchSize is not { } size) return;
        int loaders = data.IsOfThisRank ? state.Strategy.WorldSize : 1;
        if ((long)size * loaders == Fallback) return;
        if (isLegacyRun) Warn($"a release before 0.5.0 began this run, so it keeps the batch size {Fallback} instead of the loader's {size}");
        // The ranks' loaders may differ, and each may or may not state the global size.
        else if (loaders > 1) Warn($"each rank has its own loader, so the global batch size is {Fallback}, not the loader's {size}");
        else Value = size;
    }

    private bool ResumesLegacyRun()
    {
        if (state.Resumed?.Numbers(StateKinds.BatchSize).Length > 0) return true;
        if (state.Checkpoints.ResumedIndex is not { } index) return false;
        return !Version.TryParse(index.SkeinVersion, out Version? writer) || writer < FirstWithLoaderSize;
    }

    private void Warn(string problem)
    {
        if (!hasWarned) state.Strategy.LoopCheck.Warn($"{problem}: set {nameof(Trainer.BatchSize)} to choose the size");
        hasWarned = true;
    }
}
