using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing;

/// <summary>Applies the decision threshold that a user asks for.</summary>
internal static class DecisionThresholds
{
    /// <summary>Returns the target with another <see cref="Target.Threshold"/>; null keeps its own.</summary>
    /// <exception cref="ArgumentException">The threshold is not a probability, or there are not two classes.</exception>
    public static Target DecidingAt(this Target target, float? threshold) => threshold switch
    {
        null => target,
        not (> 0 and < 1) => throw new ArgumentException($"--threshold is {threshold}: it must be greater than 0 and below 1"),
        _ when target.Labels.Count != 2 => throw Unusable(target),
        _ => target with { Threshold = threshold },
    };

    /// <summary>Returns the refusal of a threshold for a model with this target, or with none.</summary>
    public static ArgumentException Unusable(Target? target) => new("--threshold chooses between two classes, but " + target switch
    {
        null => "this model has no target column with classes",
        { IsClassification: true } => $"'{target.Name}' has {target.Labels.Count}",
        _ => $"'{target.Name}' is a number",
    } + ": remove the option");
}
