using Skein.Training.Checkpointing;

namespace Skein.Training.Strategies;

/// <summary>A strategy that switches between synchronization methods, such as data parallel and local SGD, while it trains.</summary>
internal interface IChoosesMethod
{
    /// <summary>Whether the current method is local SGD, under which the ranks' parameters differ between synchronizations.</summary>
    bool IsLocal { get; }

    /// <summary>
    /// Switches to a checkpoint's method, so that <see cref="Strategy.State"/> lists the tensors that were saved. Collective.
    /// </summary>
    void PrepareToRestore(TrainingState saved);
}
