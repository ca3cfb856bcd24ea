namespace Skein.Jobs.Workers;

/// <summary>Decides how often a network validates, and when it stops early. An epoch of a large corpus may be the whole run.</summary>
/// <remarks>
/// A fine-tune holds out at most a tenth of its data for validation by default, and stops after 3 + epochs / 3 epochs without improvement.
/// It saves its last step instead of its best one with too little data, with <c>--sparsity</c>, or if the workers never synchronize.
/// A fine-tune gets a validation split only if it has at least 10 rows or 200 tokens of plain text besides the test split.
/// </remarks>
internal static class ValidationPace
{
    // Validating then takes a few percent of the time, since a forward pass costs a third of a step.
    private const int TrainedPerValidated = 10;

    private const int MaxPerEpoch = 10, FewestPerBudget = 4;

    // A long epoch is validated about this often, but its history must stay small enough for every checkpoint.
    private const int LongInterval = 250, MaxPerLongEpoch = 1000;

    /// <summary>Returns settings that validate after whole epochs, about <paramref name="count"/> times within the recipe's.</summary>
    public static Validation<TBatch> Spread<TBatch>(Validation<TBatch> validation, PreparedJob job, int count)
    {
        int epochs = Math.Max(1, job.Plan.Choice!.Recipe.Settings.Epochs / count);
        return validation with { EverySteps = (int)Math.Min(epochs * job.Plan.CountBatches(job.Data.Rows), int.MaxValue) };
    }

    /// <summary>Returns the settings with an interval, and with a patience that lasts the same epochs whatever that interval.</summary>
    public static Validation<TBatch> Apply<TBatch>(Validation<TBatch> validation, PreparedJob job, int trainingSamples)
    {
        // A budget may end the run within its first epoch, and still needs a curve.
        long? budget = job.Plan.SampleBudget;
        int fewest = budget < 2L * trainingSamples ? FewestPerBudget : 1;
        trainingSamples = (int)Math.Min(trainingSamples, budget ?? long.MaxValue);
        int epochSteps = ((trainingSamples - 1) / job.Plan.BatchSize) + 1;
        int max = Math.Clamp(epochSteps / LongInterval, MaxPerEpoch, MaxPerLongEpoch);
        int perEpoch = Math.Clamp(trainingSamples / TrainedPerValidated / validation.Data.Count, fewest, max);
        int? interval = job.Spec.EvaluateEvery ?? (perEpoch > 1 ? ((epochSteps - 1) / perEpoch) + 1 : null);
        long patientEpochs = (job.Plan.Choice!.Recipe.Settings with { Epochs = job.Plan.EpochLimit }).Patience();
        long patience = patientEpochs * Math.Max(1, epochSteps / (interval ?? epochSteps));
        return validation with { EverySteps = interval, Patience = (int)Math.Min(patience, int.MaxValue) };
    }
}
