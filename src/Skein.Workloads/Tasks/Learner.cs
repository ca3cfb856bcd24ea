using Skein.Collectives;
using Skein.Data.Prediction;
using static TorchSharp.torch;

namespace Skein.Workloads.Tasks;

/// <summary>A <see cref="LearningTask"/> whose models learn without gradients. Its objective only measures them.</summary>
internal interface ILearnerTask
{
    /// <summary>Starts or resumes learning. Every rank calls it.</summary>
    ILearner Start(LearnerContext context);
}

/// <summary>One rank's part in fitting a model in steps, such as one tree each. All ranks make the same calls.</summary>
internal interface ILearner : IDisposable
{
    /// <summary>Whether there is no further step; the same on all ranks.</summary>
    bool IsFinished { get; }

    /// <summary>The most steps of the whole fit; null if it is unknown, and the fit cannot be paused at a fraction of it.</summary>
    long? PlannedSteps => null;

    /// <summary>The number of steps that the model keeps after early stopping; null if it does not stop early.</summary>
    long? KeptSteps => null;

    /// <summary>The loss on held-out rows after the last step; null if it is not measured.</summary>
    double? ValidationLoss => null;

    /// <summary>The default of <c>--checkpoint-every</c>; null saves only on request. A finished run deletes such checkpoints.</summary>
    long? CheckpointEvery => null;

    /// <summary>Takes a step, after which the model is whole and the same on all ranks. Returns the training loss.</summary>
    /// <remarks>If a collective fails, <see cref="Save"/> must still return the state before the step.</remarks>
    double Step();

    /// <summary>Called after the last step of a run that was not cancelled, even if it ends early. It may use collectives.</summary>
    void Finish() { }

    /// <summary>Returns the state from which any number of ranks can resume; not empty, and the same on all ranks.</summary>
    byte[] Save();
}

/// <summary>A model whose learner makes splits of its own, and may have trained on the job's validation rows.</summary>
internal interface IValidatedModel
{
    /// <summary>Its results on rows that it was not trained on, which choose its decision threshold; null in a loaded model.</summary>
    Evaluation? Validation { get; }
}

/// <summary>A model whose job may have a time limit.</summary>
internal interface ITimedModel
{
    /// <summary>Whether so little of the time is left that optional work must be cut short.</summary>
    bool IsShortOfTime { get; }
}

/// <summary>A model whose fitted values are not its parameters, such as the leaves of trees.</summary>
internal interface ICountedModel
{
    /// <summary>The number of fitted values.</summary>
    long ValueCount { get; }

    /// <summary>Returns the number of fitted values of any model.</summary>
    static long Count(nn.Module model) =>
        (model as ICountedModel)?.ValueCount ?? model.parameters().Sum(static parameter => parameter.numel());
}

/// <summary>What a learner works with. It owns none of it.</summary>
/// <param name="Options">The job.</param>
/// <param name="Model">The workload's model, which the learner fits or restores in place.</param>
/// <param name="Data">All of the data, of which each rank chooses its share.</param>
/// <param name="Group">The workers, even if there is only one.</param>
/// <param name="RunDirectory">The run directory on rank 0; null on the others.</param>
/// <param name="Saved">The result of <see cref="ILearner.Save"/> to resume from; null to start.</param>
/// <param name="Stopping">Tells a long step that the job will end after it. The step must still complete its collectives.</param>
internal sealed record LearnerContext(
    TaskOptions Options, nn.Module<Tensor, Tensor> Model, TrainingData Data, ProcessGroup Group, string? RunDirectory, byte[]? Saved,
    CancellationToken Stopping);
