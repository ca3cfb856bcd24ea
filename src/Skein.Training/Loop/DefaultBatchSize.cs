using Skein.Training.Checkpointing;
using Skein.Training.Data;

namespace Skein.Training;

/// <summary>
/// Chooses the global batch size if the user has set none: the batch size of the fit's TorchSharp loader, or otherwise 64.
/// </summary>
/// <remarks>
/// Releases before 0.5.0 used 64 even with a loader. A <em>legacy run</em>, which such a release began, continues with 64. It adds a marker
/// to its later checkpoints and elastic recovery state, so that a second resume also uses 64.
/// </remarks>
internal sealed class DefaultBatchSize(TrainerState state)
{
    private const int Fallback = 64;

    private static readonly Version FirstWithLoaderSize = new(0, 5, 0);
    private static readonly Func<IEnumerable<StateTensor>> Marker = static () => [StateTensor.OfNumbers(StateKinds.BatchSize, [Fallback])];

    private bool isLegacy;
    private bool hasWarned;

    /// <summary>The batch size of the running fit, or of the last fit.</summary>
    public int Value { get; private set; } = Fallback;

    /// <summary>Chooses the size for a fit, once any checkpoint to resume from has been found.</summary>
    public void Choose<TBatch>(Dataset<TBatch> data)
    {
        isLegacy |= ResumesLegacyRun();
        if (isLegacy && !state.Strategy.AddedState.Contains(Marker)) state.Strategy.AddedState.Add(Marker);
        Value = Fallback;
        if (data.LoaderBatchSize is not { } size) return;
        int loaders = data.IsOfThisRank ? state.Strategy.WorldSize : 1;
        if ((long)size * loaders == Fallback) return;
        // With several loaders, the ranks' sizes may differ, and each size may be meant as either local or global.
        if (isLegacy) Warn($"a release before 0.5.0 began this run, so it keeps the batch size {Fallback} instead of the loader's {size}");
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
