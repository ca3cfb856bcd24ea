using System.Numerics;
using System.Text.Json.Nodes;

namespace Skein.Preprocessing.Images;

/// <summary>The plane and the scale at which a segmenter sees images. It chooses the <see cref="ScanTransform"/> of each.</summary>
/// <remarks>
/// A slice's longer side must cover 0.1 to 4 times the millimeters of the model's input. Otherwise Skein warns and ignores the spacing, and
/// <c>EdgeSegmenter</c> refuses the slice.
/// </remarks>
/// <param name="Plane">The plane of its slices, because a 2-D network finds next to nothing in another.</param>
/// <param name="KeepsScale">Whether slices are padded or tiled. Otherwise they are stretched, and DICOM stays as it is stored.</param>
/// <param name="Spacing">The millimeters of an input pixel; null scales an image's longer side to the input's.</param>
internal readonly record struct SliceGrid(SlicePlane Plane, bool KeepsScale = false, double? Spacing = null)
{
    /// <summary>A side within this share of the input's is stretched to it, which saves a tile. Augmentation stretches as much.</summary>
    public const double Tolerance = 0.06;

    public const string PlaneField = "slice_plane", ScaleField = "keeps_scale", SpacingField = "pixel_spacing";

    /// <summary>The counterpart of <see cref="ScaleField"/> for a classifier or a detector, which only turns its slices.</summary>
    public const string TurnField = "turns_scans";

    // Beyond these multiples of the input's side, a header's spacing is more likely wrong than right.
    private const double MinExtent = 0.1, MaxExtent = 4;

    // The scans of one protocol rarely differ more in their field of view.
    private const double UsualExtentFactor = 1.5;

    private static readonly string?[] PlaneNames = [null, "sagittal", "coronal", "axial"];

    /// <summary>Reads the fields of a model or a schema.</summary>
    /// <param name="read">Returns a field's text, or null.</param>
    /// <param name="refuse">Creates the error for a problem.</param>
    public static SliceGrid Parse(Func<string, string?> read, Func<string, Exception> refuse)
    {
        int plane = Array.IndexOf(PlaneNames, read(PlaneField));
        if (plane < 0) throw refuse($"'{PlaneField}' must be axial, coronal or sagittal");
        if (!bool.TryParse(read(ScaleField) ?? "false", out bool keepsScale)) throw refuse($"'{ScaleField}' must be true or false");
        if (read(SpacingField) is not { } text) return new((SlicePlane)plane, keepsScale);
        bool isLength = double.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out double spacing)
            && spacing is > 0 and < double.PositiveInfinity;
        if (!isLength || !keepsScale) throw refuse($"'{SpacingField}' is {text}: it must be millimeters above 0, and needs '{ScaleField}'");
        return new((SlicePlane)plane, keepsScale, spacing);
    }

    /// <summary>Returns the fields that <see cref="Parse"/> reads. Absent ones are null.</summary>
    public (string Name, JsonNode? Value)[] ListFields() =>
        [(PlaneField, PlaneNames[(int)Plane]), (ScaleField, KeepsScale ? true : null), (SpacingField, Spacing)];

    /// <summary>Returns the way of an image to the network.</summary>
    /// <param name="order">Its view in this plane.</param>
    /// <param name="spacing">The width and height of the view's pixels in millimeters; zero if they are unknown.</param>
    /// <param name="input">The size of the network's input.</param>
    public ScanTransform Plan(VoxelOrder order, Vector2 spacing, (int Height, int Width) input)
    {
        (_, int height, int width) = order.Size;
        if (!KeepsScale) return new(order, Letterbox.Stretch((height, width), input), input);
        Vector2 extent = new Vector2(width, height) * (spacing == Vector2.Zero ? Vector2.One : spacing);
        double fitting = (double)Math.Max(extent.X, extent.Y) / Math.Max(input.Height, input.Width);
        bool isPlausible = spacing != Vector2.Zero && fitting / Spacing is >= MinExtent and <= MaxExtent;
        double pixel = isPlausible ? Spacing!.Value : fitting;
        (int Height, int Width) content = (Round(extent.Y / pixel, input.Height), Round(extent.X / pixel, input.Width));
        (int, int) canvas = (Math.Max(content.Height, input.Height), Math.Max(content.Width, input.Width));
        return new(order, new((height, width), content, canvas), input) { GuessesScale = Spacing is not null && !isPlausible };
    }

    /// <summary>Returns whether an image has an unusual extent at exactly 1 mm, which writers store for an unknown spacing.</summary>
    public bool DoubtsSpacing(Vector2 spacing, ScanTransform transform)
    {
        if (Spacing is null || spacing != Vector2.One) return false;
        (int height, int width) = transform.Box.Content;
        double extent = (double)Math.Max(height, width) / Math.Max(transform.Input.Height, transform.Input.Width);
        return extent is > UsualExtentFactor or < 1 / UsualExtentFactor;
    }

    private static int Round(double side, int ofInput) =>
        Math.Abs(side - ofInput) <= Tolerance * ofInput ? ofInput : Math.Max(1, (int)Math.Round(side));
}
