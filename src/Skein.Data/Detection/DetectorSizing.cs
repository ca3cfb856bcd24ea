using Skein.Data.Images;
using static Skein.Data.Images.ImageInput;

namespace Skein.Data.Detection;

/// <summary>Chooses the input of a new detector.</summary>
/// <remarks>
/// Images shrink until the usual box of the smallest class measures 24 pixels, or grow until it measures 16. The longer side has 256 to 640
/// pixels, or fewer for small images. The input is square if at least a fifth of the images are portrait, and as many are landscape.
/// Scoring and prediction swap the input's sides for a frame of the other orientation, so its objects keep their size. Training batches
/// have one shape, so there such a frame shrinks to fit. A square frame shrinks in both cases.
/// </remarks>
/// <param name="ObjectPixels">The side that the smallest class's usual box should keep when the images shrink.</param>
/// <param name="KeepsProportions">Whether images are padded. The runs of earlier releases stretch them.</param>
internal sealed record DetectorSizing(int ObjectPixels = DetectorSizing.ClearObjectPixels, bool KeepsProportions = true)
{
    /// <summary>An object of two cells of the network's grid is still found, and one of three cells much more often.</summary>
    public const int SmallObjectPixels = 16, ClearObjectPixels = 24;

    private const int UsualSide = 256, LargestSide = 640;

    // Each side has room for this share of the images, so that a mix of portrait and landscape gets a square.
    private const double FittingShare = 0.8;

    // Images may shrink to this share before their shorter side is rounded up.
    private const double HarmlessShrinking = 0.94;

    /// <inheritdoc cref="ImageShape.TurnsScans"/>
    public bool TurnsScans { get; init; }

    public ImageShape ChooseShape(AnnotatedImage[] images, int? requested, List<Notice> notices)
    {
        (double height, double width) = ChooseProportions(images);
        double original = Median(images.Select(static image => (double)Math.Max(image.Size.Height, image.Size.Width)));
        (string label, double size) = FindSmallestClass(images, height, width);
        double withoutEnlarging = Math.Min(original, Math.Clamp(ObjectPixels / size, UsualSide, LargestSide));
        int side = Round(requested ?? Math.Clamp(SmallObjectPixels / size, withoutEnlarging, LargestSide));
        var shape = new ImageShape(ChooseSide(side * height), ChooseSide(side * width), 3);
        if (size * side < SmallObjectPixels / 2)
        {
            notices.Add(NoticeCode.SmallObjects,
                $"a usual '{label}' has only {size * side:0.#} pixels at that size, so many will be missed: raise --image-size");
        }

        return shape with { KeepsProportions = KeepsProportions, TurnsScans = TurnsScans };
    }

    private static int Round(double pixels) => DetectorSpec.SideStep * Math.Max(1, (int)Math.Round(pixels / DetectorSpec.SideStep));

    private (int Height, int Width) MeasureView(AnnotatedImage image) => image.Header.ChooseView(TurnsScans).SliceSize;

    private int ChooseSide(double pixels)
    {
        int nearest = Round(pixels);
        return KeepsProportions && nearest < HarmlessShrinking * pixels ? nearest + DetectorSpec.SideStep : nearest;
    }

    /// <summary>Returns the input's sides as fractions of the longer one.</summary>
    private (double Height, double Width) ChooseProportions(AnnotatedImage[] images)
    {
        double[] aspects = [.. images.Select(MeasureView).Select(static size => (double)size.Width / size.Height).Order()];
        int fitting = (int)(FittingShare * aspects.Length);
        double tall = KeepsProportions ? aspects[^(fitting + 1)] : Median(aspects);
        double wide = KeepsProportions ? aspects[fitting] : tall;
        return (Math.Min(1, 1 / tall), Math.Min(1, wide));
    }

    /// <summary>Returns the class with the smallest usual box, and that box's side as a fraction of the input's longer one.</summary>
    private (string Label, double Size) FindSmallestClass(AnnotatedImage[] images, double height, double width)
    {
        var sizes = from image in images let view = MeasureView(image) from box in image.Boxes group Measure(box, view) by box.Label;
        return sizes.Select(static ofClass => (ofClass.Key, Size: Median(ofClass))).MinBy(static one => one.Size);

        double Measure(Box box, (int Height, int Width) image) => KeepsProportions
            ? Math.Sqrt((double)box.Area * image.Width * image.Height) * Math.Min(height / image.Height, width / image.Width)
            : Math.Sqrt(box.Area * width * height);
    }
}
