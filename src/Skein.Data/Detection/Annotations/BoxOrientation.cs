using Skein.Data.Images;

namespace Skein.Data.Detection.Annotations;

/// <summary>An annotation with its image's upright size and EXIF orientation.</summary>
internal sealed record MeasuredAnnotation(Annotation Annotation, ImageEntry Entry, ImageHeader Header)
{
    public (int Height, int Width) Size => Header.Size;

    public int Orientation => Header.Orientation;

    /// <summary>Whether the image is stored with its width and height exchanged, and they differ.</summary>
    public bool IsSideways => Orientation >= 5 && Size.Height != Size.Width;

    /// <summary>Whether the annotation states the shape of the stored pixels, and the upright ones have another.</summary>
    public bool StatesStoredSize => IsSideways && Annotation.Size is var (height, width) && (height > width) != (Size.Height > Size.Width);

    /// <summary>Whether it also states their number, so the image was not resized since.</summary>
    public bool StatesExactStoredSize => IsSideways && Annotation.Size == (Size.Width, Size.Height);
}

/// <summary>
/// Decides whether boxes were drawn on an image's stored pixels or on the upright ones. No format records that. An image without evidence
/// of its own, such as one that is stored upside down, follows the others of its dataset.
/// </summary>
/// <remarks>
/// The first rule that applies decides. An annotation that states the upright size of a sideways photo refers to the upright image. Boxes
/// that fit the photo only one way refer to that way. A file from Label Studio refers to the upright image. If the dataset's other sideways
/// photos fit only one way, this one follows them. Annotations that state the stored size refer to the stored pixels, with a warning.
/// Without evidence, as in YOLO files, boxes refer to the upright image, with a note.
/// </remarks>
internal sealed class BoxOrientation(IReadOnlyList<MeasuredAnnotation> all, AnnotationFindings findings)
{
    private readonly bool[] proofs =
        [.. all.Where(static one => one.IsSideways && !StatesUprightSize(one)).Select(ProvesStored).OfType<bool>().Distinct()];

    private readonly bool hasStoredSizes = all.Any(static one => one.StatesStoredSize), hasUprightSizes = all.Any(StatesUprightSize);

    /// <inheritdoc cref="ImageTask.OrientsBoxesBySize"/>
    public bool FollowsSizes { get; init; }

    /// <summary>Returns whether an annotation is valid when its stated size alone decides its orientation.</summary>
    public static bool AgreesWithSize(MeasuredAnnotation one)
    {
        if (!one.IsSideways || one.Annotation.IsRelative || !one.Annotation.Boxes!.Any()) return true;
        (double height, double width) = one.Annotation.Size ?? one.Size;
        return one.StatesStoredSize == one.StatesExactStoredSize && Fits(one, height, width);
    }

    /// <summary>Maps a box from the stored pixels to the upright ones.</summary>
    public static Box Rotate(Box box, int orientation) => orientation switch
    {
        2 => box.Between(1 - box.Left, box.Top, 1 - box.Right, box.Bottom),
        3 => box.Between(1 - box.Left, 1 - box.Top, 1 - box.Right, 1 - box.Bottom),
        4 => box.Between(box.Left, 1 - box.Top, box.Right, 1 - box.Bottom),
        5 => box.Between(box.Top, box.Left, box.Bottom, box.Right),
        6 => box.Between(1 - box.Top, box.Left, 1 - box.Bottom, box.Right),
        7 => box.Between(1 - box.Top, 1 - box.Left, 1 - box.Bottom, 1 - box.Right),
        8 => box.Between(box.Top, 1 - box.Left, box.Bottom, 1 - box.Right),
        _ => box,
    };

    /// <summary>Returns whether an image's boxes refer to its stored pixels, and tells the user.</summary>
    public bool IsStored(MeasuredAnnotation one)
    {
        if (one.Orientation <= 1 || StatesUprightSize(one)) return false;
        bool? known = ProvesStored(one) ?? (proofs is [var agreed] && (one.StatesStoredSize || !hasUprightSizes) ? agreed : null);
        bool isStored = known ?? (one.StatesStoredSize || (hasStoredSizes && !hasUprightSizes));
        if (FollowsSizes && isStored != one.StatesExactStoredSize)
        {
            findings.Note(
                NoticeCode.AssumedOrientation,
                "this run's data rules probably misplace the boxes of [rotated image] (a new run corrects them)",
                one.Entry.Path);
            return one.StatesExactStoredSize;
        }

        string decision = isStored
            ? "rotated the boxes of [image] by the EXIF orientation"
            : "applied the EXIF orientation to [image], and took the boxes as drawn on the upright image";
        bool isDoubtful = known is null && hasStoredSizes;
        if (isDoubtful) decision += " (they fit either way: check them in 'skein report', or save the images as the tool showed them)";
        findings.Note(isDoubtful ? NoticeCode.AssumedOrientation : NoticeCode.AdjustedAnnotations, decision, one.Entry.Path);
        return isStored;
    }

    private static bool StatesUprightSize(MeasuredAnnotation one) =>
        one is { IsSideways: true, StatesStoredSize: false, Annotation.Size: not null };

    /// <summary>Returns whether the boxes fit only the stored pixels, or only the upright ones; null if nothing decides it.</summary>
    private static bool? ProvesStored(MeasuredAnnotation one)
    {
        (double height, double width) = one.StatesStoredSize ? one.Annotation.Size!.Value : (one.Size.Width, one.Size.Height);
        bool fitsStored = Fits(one, height, width);
        if (one.IsSideways && !one.Annotation.IsRelative && fitsStored != Fits(one, width, height)) return fitsStored;
        return one.Annotation.IsDrawnUpright ? false : null;
    }

    private static bool Fits(MeasuredAnnotation one, double down, double across) => one.Annotation.Boxes!.All(
        box => box.Right / across <= 1 + AnnotatedImages.SlackOf(across) && box.Bottom / down <= 1 + AnnotatedImages.SlackOf(down));
}
