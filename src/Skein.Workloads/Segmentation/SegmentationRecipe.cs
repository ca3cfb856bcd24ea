using Skein.Data.Images;
using Skein.Workloads.Images;

namespace Skein.Workloads.Segmentation;

/// <summary>Chooses how a <see cref="UNet"/> trains.</summary>
/// <remarks>Tuned on validation images of the Decathlon's hippocampus volumes and of CrackForest.</remarks>
internal static class SegmentationRecipe
{
    // A step on small slices is cheap, so they get more and larger ones.
    private const int SmallPixels = 64 * 64, SmallSliceBatch = 16, SmallSliceSteps = 850, UsualBatch = 8, UsualSteps = 600;
    private const int FewestEpochs = 12, MaxEpochs = 300, MuonWarmupSteps = 20, LargestBatch = 128;
    private const double MuonRate = 4e-3;

    // The product of the rate, the weight decay and the steps.
    private const double TotalDecay = 1;

    /// <summary>The classic recipe before the data is known.</summary>
    public static Hyperparameters Unfitted { get; } =
        new(FewestEpochs, UsualBatch, "adamw", 2e-3, WarmupSteps: 50, WeightDecay: 0.05) { MaxGradientNorm = 1 };

    /// <summary>Returns the recipe for AdamW, given the number of training slices and the shape of their patches.</summary>
    public static Hyperparameters ChooseClassic(int slices, ImageShape patch)
    {
        bool isSmall = patch.Height * patch.Width <= SmallPixels;
        int batch = isSmall ? SmallSliceBatch : UsualBatch;
        int epochs = (isSmall ? SmallSliceSteps : UsualSteps) / CountEpochSteps(slices, batch);
        return Unfitted with { BatchSize = batch, Epochs = Math.Clamp(epochs, FewestEpochs, MaxEpochs) };
    }

    /// <summary>Returns that recipe and Muon's.</summary>
    public static ModelRecipes List(int slices, ImageShape patch, bool continuesModel)
    {
        Hyperparameters classic = ChooseClassic(slices, patch);
        double decay = Math.Round(TotalDecay / (MuonRate * classic.Epochs * CountEpochSteps(slices, classic.BatchSize)), digits: 4);
        var settings = classic with { Optimizer = "muon", LearningRate = MuonRate, WarmupSteps = MuonWarmupSteps, WeightDecay = decay };
        return new(new Recipe(classic, Recipe.Trapezoid) { ContinuesModel = continuesModel }, new Recipe(settings, Recipe.Trapezoid))
        {
            SplitsExactly = true,
            Growth = ImageBatchGrowth.Limit(LargestBatch, patch),
        };
    }

    private static int CountEpochSteps(int slices, int batch) => (slices + batch - 1) / batch;
}
