using Skein.Training.Checkpointing;
using Skein.Training.Loop;

namespace Skein.Training.Migrations;

/// <summary>
/// Releases before 0.5.0 used the batch size 64 even with a loader. A run that such a release began continues with 64. It adds a marker to
/// its later checkpoints and elastic recovery state, so that a second resume also uses 64.
/// </summary>
internal sealed class EarlyBatchSize(TrainerState state)
{
    private const int Size = 64;

    private static readonly Version FirstWithLoaderSize = new(0, 5, 0);
    private static readonly Func<IEnumerable<StateTensor>> Marker = static () => [StateTensor.OfNumbers(StateKinds.BatchSize, [Size])];

    private bool applies;

    /// <summary>Marks such a run, once any checkpoint to resume from has been found.</summary>
    /// <returns>The reason why the run does not take a loader's batch size; null for any other run.</returns>
    public string? Apply()
    {
        applies |= ResumesEarlyRun();
        if (!applies) return null;
        if (!state.Strategy.AddedState.Contains(Marker)) state.Strategy.AddedState.Add(Marker);
        return "a release before 0.5.0 began this run";
    }

    private bool ResumesEarlyRun()
    {
        if (state.Resumed?.Numbers(StateKinds.BatchSize).Length > 0) return true;
        if (state.Checkpoints.ResumedIndex is not { } index) return false;
        return !Version.TryParse(index.SkeinVersion, out Version? writer) || writer < FirstWithLoaderSize;
    }
}
