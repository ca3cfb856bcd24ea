using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <summary>A strategy that changes its method of synchronization while it trains.</summary>
internal interface IChoosesMethod
{
    /// <summary>Whether the current method takes local steps.</summary>
    bool IsLocal { get; }

    /// <summary>Changes to the saved method, so that <see cref="Strategy.State"/> lists the tensors that were saved. Collective.</summary>
    void PrepareToRestore(TrainingState saved);
}
