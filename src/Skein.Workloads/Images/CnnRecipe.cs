using Skein.Data.Images;

namespace Skein.Workloads.Images;

/// <summary>Chooses the Muon recipe that trains <see cref="ImageModels.Cnn"/> from scratch.</summary>
/// <remarks>Tuned on validation images of CIFAR-10, MNIST and PneumoniaMNIST, with 300 to 15,000 training images.</remarks>
internal static class CnnRecipe
{
    // With fewer images, Muon needs as many epochs as AdamW.
    private const int FewestImages = 400;

    // On chest X-rays, the only set of two classes that was measured, Muon's test accuracy was two points lower.
    private const int FewestClasses = 3;

    // With larger images, the larger batch would cost too much memory.
    private const int MaxPixels = 128 * 128;

    private const int ManyImages = 12_000, SmallBatch = 96, LargeBatch = 192, WarmupSteps = 5;
    private const double SmallBatchRate = 6e-3, LargeBatchRate = 8e-3;

    // The epochs fall with the square root of the images: 5 for 5,000.
    private const int EpochScale = 350, FewestEpochs = 4, FewestSteps = 140;

    // Much of the gain comes while the rate falls, so a run of a few epochs must not stop early.
    private const int Patience = 12;

    // The product of the rate, the weight decay and the steps. With little decay Muon soon becomes overconfident, and the validation loss
    // then chooses an early, less accurate epoch.
    private const double TotalDecay = 0.8;

    /// <summary>Returns the recipe for a number of training images; null if AdamW's suits them better.</summary>
    public static Recipe? Choose(int images, ImageShape shape, int classes)
    {
        if (images < FewestImages || classes < FewestClasses || shape.Height * shape.Width > MaxPixels) return null;

        (int batch, double rate) = images < ManyImages ? (SmallBatch, SmallBatchRate) : (LargeBatch, LargeBatchRate);
        batch = AvoidTinyLastBatch(images, batch);
        int epochs = Math.Max(FewestEpochs, (int)Math.Round(EpochScale / Math.Sqrt(images)));
        double epochSteps = Math.Ceiling((double)images / batch);
        epochs = Math.Max(epochs, (int)Math.Ceiling(FewestSteps / epochSteps));
        double decay = Math.Round(TotalDecay / (rate * epochs * epochSteps), digits: 4);
        var settings = new Hyperparameters(epochs, batch, "muon", rate, WarmupSteps, decay);
        return new(settings, Recipe.Trapezoid, Patience)
        {
            CreateModel = _ => ImageModels.CreateCnn(shape, classes, startsSmall: true),
        };
    }

    // The mean gradient of a few images is so large that it would steer Muon's next steps too.
    private static int AvoidTinyLastBatch(int images, int batch)
    {
        const int FewestLastImages = 8, Change = 24;
        int[] sizes = [batch, batch + Change, batch - Change];
        return sizes.FirstOrDefault(size => images % size is 0 or >= FewestLastImages, batch);
    }
}
