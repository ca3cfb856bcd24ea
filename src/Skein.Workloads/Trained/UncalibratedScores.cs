namespace Skein.Workloads.Trained;

/// <summary>Says that a private classifier's scores are not probabilities, unless its federation has calibrated them.</summary>
internal static class UncalibratedScores
{
    private const string Effect = "because training with differential privacy distorts them, above all for a rare class";

    /// <summary>Warns of a model that has just been trained or loaded.</summary>
    public static void Report(ModelDescription model)
    {
        if (model is not { PrivacyStatement: not null, Task: ModelTasks.Classification, HasUntrainedHead: false }) return;
        if (model.ReadTarget().Calibration is not null) return;
        NoticeLog.Raise(NoticeCode.UncalibratedScores,
            $"this model's scores are not calibrated probabilities, {Effect}: use them only to rank rows or to choose a class");
    }

    /// <summary>The warning at the end of a private run whose model only the sites' program knows.</summary>
    public static Notice OfProgram { get; } = new(NoticeCode.UncalibratedScores,
        $"if the model is a classifier, its scores are not calibrated probabilities, {Effect}");
}
