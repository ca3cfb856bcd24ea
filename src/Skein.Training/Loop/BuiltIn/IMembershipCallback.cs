using Skein.Training.Reports;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>
/// Connects a fit to an elastic job, whose ranks may fail and join. A <em>generation</em> is a period with one fixed set of ranks. This
/// callback runs before the callbacks that validate, record and save.
/// </summary>
internal interface IMembershipCallback : ITrainerCallback
{
    /// <summary>Whether no rank of the job has trained before.</summary>
    bool IsFirstGeneration { get; }

    /// <summary>The current generation; null until the fit has started.</summary>
    TrainingGeneration? Generation { get; }

    /// <summary>Called in each step, just before the parameters change.</summary>
    void BeforeUpdate();
}
