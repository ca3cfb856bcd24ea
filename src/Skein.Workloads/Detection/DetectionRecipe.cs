using Skein.Data.Images;
using Skein.Workloads.Images;

namespace Skein.Workloads.Detection;

/// <summary>Chooses how a <see cref="Detector"/> trains.</summary>
/// <remarks>Tuned on BCCD's validation images and on held-out clips of road traffic.</remarks>
internal static class DetectionRecipe
{
    private const int Batch = 12, LargestBatch = 128, UsualSteps = 1000, FewestEpochs = 12, MaxEpochs = 200, FineTuningSpeedup = 2;
    private const double FineTuningRate = 3e-4;

    // Without norms, AdamW needs more steps. A step on an image costs half as much.
    private const int NormFreeSteps = 1800;

    private const int MuonBatch = 8, MuonSteps = 1300, MuonWarmupSteps = 20;
    private const double MuonRate = 8e-3;

    // The product of the rate, the weight decay and the steps.
    private const double TotalDecay = 2;

    // With a shorter warm-up, the first steps amplify the rounding differences between numbers of workers.
    private static readonly Hyperparameters FromScratch =
        new(FewestEpochs, Batch, "adamw", 3e-3, WarmupSteps: 120, WeightDecay: 0.05) { MaxGradientNorm = 10 };

    /// <summary>Returns a job's recipes, given the number of training images.</summary>
    public static ModelRecipes List(DetectorArchitecture model, int images, ImageShape shape, bool continuesModel)
    {
        var classic = new Recipe(ChooseClassic(model, images), Hyperparameters.CosineDecay) { ContinuesModel = continuesModel };
        // A backbone's batch norm is frozen.
        return new(classic, ChoosePreferred(model, images)) { SplitsExactly = true, Growth = ImageBatchGrowth.Limit(LargestBatch, shape) };
    }

    /// <summary>Returns the recipe for AdamW before the data is known.</summary>
    public static Hyperparameters ChooseUnfitted(DetectorArchitecture model) =>
        model.IsPretrained ? FromScratch with { LearningRate = FineTuningRate } : FromScratch;

    /// <summary>Returns the recipe for AdamW, given the number of training images.</summary>
    public static Hyperparameters ChooseClassic(DetectorArchitecture model, int images)
    {
        int epochs = CountEpochs(model.IsPretrained || model.HasGroupNorm ? UsualSteps : NormFreeSteps, images, Batch);
        return ChooseUnfitted(model) with { Epochs = model.IsPretrained ? epochs / FineTuningSpeedup : epochs };
    }

    /// <summary>Returns the same for Muon; null if the model has none.</summary>
    public static Recipe? ChoosePreferred(DetectorArchitecture model, int images)
    {
        if (model.IsPretrained || model.HasGroupNorm) return null;
        int epochs = CountEpochs(MuonSteps, images, MuonBatch);
        long steps = Math.Max(MuonSteps, (long)epochs * CountEpochSteps(images, MuonBatch));
        double decay = Math.Round(TotalDecay / (MuonRate * steps), digits: 4);
        var settings = new Hyperparameters(epochs, MuonBatch, "muon", MuonRate, MuonWarmupSteps, decay);
        // After Muon's steps, a detector's int8 export is further from its model.
        return new(settings with { MaxGradientNorm = FromScratch.MaxGradientNorm }, Recipe.Trapezoid, Patience: null) { SuitsInt8 = false };
    }

    private static int CountEpochSteps(int images, int batch) => (images + batch - 1) / batch;

    private static int CountEpochs(int steps, int images, int batch) =>
        Math.Clamp(steps / CountEpochSteps(images, batch), FewestEpochs, MaxEpochs);
}
