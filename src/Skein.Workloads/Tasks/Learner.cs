using Skein.Collectives;
using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Tasks;

/// <summary>One rank's part in fitting a model in steps, such as one tree each. All ranks make the same calls.</summary>
internal interface ILearner : IDisposable
{
    /// <summary>Whether there is no further step; the same on all ranks.</summary>
    bool IsFinished { get; }

    /// <summary>The most steps of the whole fit; null if it is unknown, and the fit cannot be paused at a fraction of it.</summary>
    long? PlannedSteps => null;

    /// <summary>What the progress calls one step.</summary>
    string StepName => "round";

    /// <summary>Whether the fit may end before its <see cref="PlannedSteps"/>.</summary>
    bool StopsEarly => false;

    /// <summary>Why the fit has ended before them, as a clause; null unless something other than validation has ended it.</summary>
    string? StopCause => null;

    /// <summary>Whether it usually ends long before them.</summary>
    bool IsOpenEnded => false;

    /// <summary>The model that each step fits; null if all steps fit the same one.</summary>
    IReadOnlyList<string>? Candidates => null;

    /// <summary>The number of steps that the model keeps after early stopping; null if it does not stop early.</summary>
    long? KeptSteps => null;

    /// <summary>The loss on held-out rows after the last step; null if it is not measured.</summary>
    double? ValidationLoss => null;

    /// <summary>The default of <c>--checkpoint-every</c>; null saves only on request. A finished run deletes such checkpoints.</summary>
    long? CheckpointEvery => null;

    /// <summary>The number of ranks that fit one model, if it is not the size of the <see cref="LearnerContext.Teams"/>.</summary>
    int? FitWorkers => null;

    /// <summary>Whether <see cref="LearnerContext.Stopping"/> has cut the last step short, so that a resumed fit must repeat it.</summary>
    bool IsInterrupted => false;

    /// <summary>Takes a step, after which the model is whole and the same on all ranks. Returns the training loss.</summary>
    /// <remarks>If a collective fails, <see cref="Save"/> must still return the state before the step.</remarks>
    double Step();

    /// <summary>Called after the last step of a run that was not cancelled, even if it ends early. It may use collectives.</summary>
    void Finish() { }

    /// <summary>Returns the state from which any number of ranks can resume; not empty, and the same on all ranks.</summary>
    byte[] Save();
}

/// <summary>What a learner works with. It owns none of it.</summary>
/// <param name="Data">The loaded data, of which each rank fits its share.</param>
/// <param name="Model">The result of <see cref="TaskData.CreateModel"/>, which the learner fits or restores in place.</param>
/// <param name="Group">The workers, even if there is only one.</param>
/// <param name="Saved">The result of <see cref="ILearner.Save"/> to resume from; null to start.</param>
/// <param name="Stopping">Tells a long step that the job will end after it. The step must still complete its collectives.</param>
internal sealed record LearnerContext(
    TaskData Data, nn.Module<Tensor, Tensor> Model, ProcessGroup Group, byte[]? Saved, CancellationToken Stopping)
{
    public TaskOptions Options { get; init; } = Data.Options;

    public TrainingData Splits { get; init; } = Data.Splits!;

    /// <summary>The teams of the <see cref="Group"/>. Only a task that accepts <c>--fit-workers</c> gets more than one.</summary>
    public FitTeams Teams { get; init; } = FitTeams.Whole(Group);

    /// <summary>Runs any independent fits. A learner that uses it must call <see cref="FitScheduler.Leave"/> when it is disposed.</summary>
    public FitScheduler Scheduler { get; init; } = new();

    /// <summary>Outlives the generations of an elastic job; null in any other.</summary>
    public LearnerCache? Cache { get; init; }
}
