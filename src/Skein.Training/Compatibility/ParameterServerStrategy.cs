using System.ComponentModel;
using Skein.ParameterServer;
using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <content>Members of release 3c5282c.</content>
public sealed partial class ParameterServerStrategy
{
    private long? resumedFrom;

    /// <inheritdoc cref="ServerPlacement"/>
    [Obsolete("Use ServerPlacement."), EditorBrowsable(EditorBrowsableState.Never)]
    public ServerPlacement? Placement => ServerPlacement;

    /// <summary>The step of the checkpoint that the job resumed from; null if there was none, or before the first fit.</summary>
    [Obsolete("Use Trainer.ResumedFromStep."), EditorBrowsable(EditorBrowsableState.Never)]
    public long? ResumedFrom => resumedFrom;

    private void NoteResumed(TrainingState saved)
    {
        if (saved.Numbers("position") is [_, ..] position) resumedFrom = TrainingPosition.OfNumbers(position).TotalSteps;
    }
}

/// <summary>
/// Obsolete extension methods that keep code written for release 3c5282c compiling. They are extensions because <see cref="Strategy"/> uses
/// the same member names internally.
/// </summary>
[Obsolete("Dispose the strategy with 'await using'."), EditorBrowsable(EditorBrowsableState.Never)]
public static class ParameterServerStrategyExtensions
{
    /// <summary>Leaves the job, and disposes the strategy.</summary>
    [Obsolete("Dispose the strategy with 'await using'.")]
    public static Task LeaveAsync(this ParameterServerStrategy strategy)
    {
        ArgumentNullException.ThrowIfNull(strategy);
        return strategy.DisposeAsync().AsTask();
    }
}
