using System.Globalization;
using System.Text.Json.Serialization;
using Skein.Training.Strategies.LoopChecks;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>The facts that only a custom loop's checkpoints record.</summary>
/// <param name="GivenSteps">The <c>TotalSteps</c> that the loop passed to <c>Save</c>; null if they equal the checkpoint's step.</param>
/// <param name="LearningRates">The initial and current learning rates if they differ, which shows a schedule; otherwise null.</param>
internal sealed record CustomLoopNote(
    [property: JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)] long? GivenSteps,
    [property: JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)] RateChange? LearningRates);

/// <summary>
/// Chooses the step numbers of a custom training loop's checkpoints, and reports a loop that resumes without its learning-rate schedule.
/// </summary>
/// <remarks>
/// A resume loads the checkpoint with the highest step, and a step is written only once, so the steps must rise. But the position that a
/// loop passes to <c>Save</c> (the <em>given</em> position) may have only an epoch, or count steps within the epoch. A checkpoint's step is
/// therefore:
/// <list type="number">
/// <item>The given <c>TotalSteps</c>, for the first checkpoint, and whenever that exceeds the last checkpoint's step.</item>
/// <item>Otherwise, if the loop has trained since: the strategy's count of optimizer steps, but at least the last step plus 1.</item>
/// <item>Otherwise, if the given <c>TotalSteps</c> is unchanged: the last checkpoint's step.</item>
/// <item>Otherwise: the given <c>TotalSteps</c>, or the last step plus 1 if the last checkpoint was already renumbered.</item>
/// </list>
/// The checkpoint records the given steps in a <see cref="CustomLoopNote"/>, so that <c>Load</c> returns the position as it was given.
/// </remarks>
internal sealed class CustomLoopSaves(Strategy strategy, IReadOnlyList<ProcessGroup> groups, Action<string> warn)
{
    // The checkpoint that this run has last saved or resumed from.
    private SavePoint? last;

    // Added to the strategy's count of steps, which restarts in each process, to continue the loaded checkpoint's numbering.
    private long stepOffset;

    private long CompletedSteps => strategy.StepCheck.CompletedSteps;

    /// <summary>Returns the step under which to save; that of the last checkpoint if nothing has changed since. Collective.</summary>
    public long ChooseStep(TrainingPosition given)
    {
        long step = last is null || given.TotalSteps > last.Step ? given.TotalSteps : ChooseStepAfter(last, given);
        last = new SavePoint(given, step, CompletedSteps);
        return step;
    }

    /// <summary>Records a loaded checkpoint, and returns the position that the loop gave when it saved it.</summary>
    /// <param name="index">The checkpoint's index.</param>
    /// <param name="optimizer">The loop's optimizer.</param>
    /// <param name="isInRunStorage">Whether the checkpoint is in the storage that the loop saves to.</param>
    public TrainingPosition Resume(CheckpointIndex index, optim.Optimizer optimizer, bool isInRunStorage)
    {
        TrainingPosition given = index.Position with { TotalSteps = index.CustomLoop?.GivenSteps ?? index.Position.TotalSteps };
        stepOffset = index.Step - CompletedSteps;
        if (isInRunStorage) last = new SavePoint(given, index.Step, CompletedSteps);
        strategy.LoopCheck.HasResumed = true;
        RateChange? rates = index.CustomLoop?.LearningRates;
        // A program may start a new schedule from another run's checkpoint on purpose.
        bool wouldBeWrong = isInRunStorage && rates is { IsForNextStep: true };
        strategy.StepCheck.RatesOf(optimizer).ExpectToContinue(rates, wouldBeWrong ? RefuseRestart : WarnOfRestart);
        return given;
    }

    /// <summary>Returns the note for a checkpoint; null if it would be empty.</summary>
    public CustomLoopNote? CreateNote(optim.Optimizer optimizer, TrainingPosition given, long step)
    {
        RateChange? rates = strategy.StepCheck.RatesOf(optimizer).FindChange(optimizer);
        long? givenSteps = step == given.TotalSteps ? null : given.TotalSteps;
        return rates is null && givenSteps is null ? null : new CustomLoopNote(givenSteps, rates);
    }

    private static string Format(double[] rates) =>
        string.Join(", ", rates.Select(static rate => rate.ToString("G4", CultureInfo.InvariantCulture)));

    /// <summary>Chooses the step when the given one does not exceed that of the previous checkpoint. Collective.</summary>
    private long ChooseStepAfter(SavePoint previous, TrainingPosition given)
    {
        // A loop in one process may step its optimizer itself, so that only its position shows the progress.
        bool isNewPosition = given.TotalSteps == 0 && previous.Given.TotalSteps == 0 && given != previous.Given;
        bool hasTrained = CompletedSteps > previous.CompletedSteps || isNewPosition;
        long step = hasTrained ? Math.Max(previous.Step + 1, stepOffset + CompletedSteps) : ChooseStepWithoutTraining(previous, given);
        // Ranks that step independently may have counted differently.
        if (strategy.Traits.StepsInLockstep) return step;
        return ValueCollectives.AllGather(groups, step).Values.Max();
    }

    private static long ChooseStepWithoutTraining(SavePoint previous, TrainingPosition given)
    {
        if (given.TotalSteps == previous.Given.TotalSteps) return previous.Step;
        bool wasRenumbered = previous.Step != previous.Given.TotalSteps;
        return wasRenumbered ? previous.Step + 1 : given.TotalSteps;
    }

    private static string DescribeRestart(RateChange change) =>
        $"the learning rate was {Format(change.Saved)} at the checkpoint, but is back at its initial {Format(change.First)}, so the "
        + "schedule has restarted and the run would differ from an uninterrupted one: after Load, step the scheduler up to the returned "
        + "position, as in for (int epoch = 0; epoch < position.Epoch; epoch++) scheduler.step(), or use DistributedLoop, which resumes "
        + "schedulers";

    private static void RefuseRestart(RateChange change) => throw new InvalidOperationException(
        $"{DescribeRestart(change)}; to restart it on purpose, load the checkpoint with ResumeFrom, and save to another folder");

    private void WarnOfRestart(RateChange change)
    {
        if (strategy.IsMain) warn(DescribeRestart(change));
    }

    /// <summary>A checkpoint: the position that the loop gave, its step in the storage, and the strategy's steps at that time.</summary>
    private sealed record SavePoint(TrainingPosition Given, long Step, long CompletedSteps);
}
