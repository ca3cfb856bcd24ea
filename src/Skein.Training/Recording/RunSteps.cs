using System.Runtime.CompilerServices;

namespace Skein.Training.Recording;

/// <summary>Numbers the steps of all of a program's fits and trainers on one axis.</summary>
internal sealed class RunSteps
{
    // A trainer's extra state stands for the trainer, whose type is generic.
    private readonly ConditionalWeakTable<ExtraState, object?> trainers = [];
    private long? lastPosition;
    private bool wasInterrupted;
    private bool wasElastic;

    /// <summary>The number to add to the current trainer's step.</summary>
    public long Offset { get; private set; }

    /// <summary>Sets <see cref="Offset"/> for a fit that is starting.</summary>
    public void Begin(FitContext fit)
    {
        long position = fit.Position.TotalSteps;
        bool isNewTrainer = trainers.TryAdd(fit.ExtraState, null), isElastic = fit.Generation is not null;
        // An elastic job's next generation, or a retry from a checkpoint, repeats steps under their old numbers.
        bool repeats = isElastic ? wasElastic && (wasInterrupted || position > 0) : isNewTrainer && wasInterrupted && position > 0;
        wasElastic = isElastic;
        if (lastPosition is not { } last || repeats) return;
        // A new trainer that resumes from its own checkpoint made its earlier steps after the previous trainer's.
        Offset += isNewTrainer && position != last ? last : last - position;
    }

    public void End(FitContext fit, bool isInterrupted) => (lastPosition, wasInterrupted) = (fit.Position.TotalSteps, isInterrupted);
}
