using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <summary>
/// A model whose parameters, and what the optimizer remembers, are kept elsewhere than on the ranks, of which the first knows all then.
/// Values that a program gives its copy count for nothing.
/// </summary>
internal interface IServedModel
{
    /// <summary>Whether <see cref="Salvage"/> has given this rank the whole state, so that it can save alone.</summary>
    bool IsSalvaged { get; }

    /// <summary>After a failure, ends the job and copies its state to this rank. Does nothing if the job continues without it.</summary>
    void Salvage(Exception cause, Action<string> warn);

    /// <summary>Returns the state besides the parameters; nothing on other ranks than the first, unless it is salvaged.</summary>
    IEnumerable<StateTensor> PullState();

    /// <summary>Hands over what was saved, after the model has got its parameters. Collective.</summary>
    void PushState(TrainingState saved);
}
