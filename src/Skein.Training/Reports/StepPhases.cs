namespace Skein.Training.Reports;

/// <summary>A breakdown of one rank's time since the previous step ended. The phases are disjoint and add up to the whole time.</summary>
/// <param name="Data">Waiting for samples, or reading them.</param>
/// <param name="Forward">Running the model and its loss.</param>
/// <param name="Backward">Computing gradients.</param>
/// <param name="Communication">Waiting for other ranks, excluding communication that overlaps with computation.</param>
/// <param name="Optimizer">Clipping gradients and updating parameters.</param>
/// <param name="Checkpoint">Waiting for checkpoints instead of training.</param>
/// <param name="Other">All else, such as validation and callbacks.</param>
internal readonly record struct StepPhases(
    TimeSpan Data, TimeSpan Forward, TimeSpan Backward, TimeSpan Communication, TimeSpan Optimizer, TimeSpan Checkpoint, TimeSpan Other)
{
    /// <summary>The time from the end of the previous step to the end of this one.</summary>
    public TimeSpan Total => Data + Forward + Backward + Communication + Optimizer + Checkpoint + Other;

    /// <summary>The time during which collectives overlapped with computation. Not included in any phase.</summary>
    public TimeSpan Overlapped { get; init; }

    /// <summary>
    /// The time that <see cref="DataParallel"/> spent copying gradients into all-reduce buckets. Included in <see cref="Other"/>.
    /// </summary>
    public TimeSpan Copies { get; init; }

    /// <summary>Returns the times of both together.</summary>
    internal StepPhases Plus(in StepPhases more) => new(
        Data + more.Data, Forward + more.Forward, Backward + more.Backward, Communication + more.Communication,
        Optimizer + more.Optimizer, Checkpoint + more.Checkpoint, Other + more.Other)
    {
        Overlapped = Overlapped + more.Overlapped,
        Copies = Copies + more.Copies,
    };
}
