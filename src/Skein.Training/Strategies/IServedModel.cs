using Skein.Training.Checkpointing;

namespace Skein.Training.Strategies;

/// <summary>
/// A strategy whose parameters and optimizer state live on parameter servers. Rank 0 pulls and pushes that state for checkpoints. A
/// worker's model is only a copy, which the next pull overwrites.
/// </summary>
internal interface IServedModel
{
    /// <summary>Whether <see cref="Salvage"/> has copied the servers' full state to this rank, so that it can save alone.</summary>
    bool IsSalvaged { get; }

    /// <summary>The number of processes that push gradients at the start of the job.</summary>
    int Workers { get; }

    /// <summary>After a failure, ends the job and copies its state to this rank. Does nothing if the job continues without it.</summary>
    void Salvage(Exception cause, Action<string> warn);

    /// <summary>
    /// Pulls the servers' state other than the parameters. It is empty except on rank 0, and on a rank that has salvaged it.
    /// </summary>
    IEnumerable<StateTensor> PullState();

    /// <summary>Pushes a checkpoint's state to the servers, after the model has loaded its parameters. Collective.</summary>
    void PushState(TrainingState saved);
}
