using System.Globalization;
using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Tables;

namespace Skein.Data.Detection.Annotations;

/// <summary>Lists the images of a COCO, Pascal VOC or YOLO dataset with their boxes, and checks each box against its image.</summary>
/// <remarks>
/// A missing or damaged image is bad, and so is a box that exceeds its image by more than a pixel and 0.5%. A box without an area is
/// skipped with a note. COCO's crowds are neither learned nor scored, and VOC's difficult objects count like the others.
/// </remarks>
internal static class AnnotatedImages
{
    // Tools round, and count pixels from 0 or from 1. A box may exceed its image by one pixel, or by this share of it.
    private const double Slack = 0.005, AspectTolerance = 0.02;

    /// <summary>Returns the images in the order of their file names, so that the order does not depend on the format.</summary>
    /// <param name="path">As for <see cref="AnnotatedFolder"/>.</param>
    /// <param name="skipBad">Whether to skip and count bad boxes, bad annotation files, and missing or bad images.</param>
    /// <param name="notice">Takes what the user should be told.</param>
    /// <param name="group">The ranks that divide the images, and must all make this call; null for this one alone.</param>
    /// <param name="orientsBySize">See <see cref="ImageTask.OrientsBoxesBySize"/>.</param>
    /// <param name="isolates">See <see cref="ImageTask.IsolatesImages"/>.</param>
    /// <param name="keepsScouts">Whether the extras of an <see cref="ArchiveExport"/> stay, as in the runs of earlier releases.</param>
    /// <exception cref="FileNotFoundException">The path does not exist.</exception>
    /// <exception cref="InvalidDataException">There are no annotations, or one is bad; the message names its file.</exception>
    public static AnnotatedImage[] Open(
        string path, bool skipBad, Action<Notice> notice, ReadingGroup? group = null, bool orientsBySize = false, bool isolates = false,
        bool keepsScouts = false)
    {
        var findings = new AnnotationFindings(skipBad) { IsolatesImages = isolates };
        var folder = new AnnotatedFolder(path, findings);
        List<Annotation>? coco = CocoAnnotations.Read(folder);
        List<Annotation> all =
            coco ?? VocAnnotations.Read(folder) ?? YoloAnnotations.Read(folder) ?? throw AnnotatedFolder.NoAnnotations(path);
        string? kind = all.Select(static one => Path.GetExtension(one.File)).FirstOrDefault();
        IEnumerable<string> sidecars = folder.With(".json", ".xml", ".txt").Where(folder.HasImageNamedLike);
        foreach (string other in sidecars.Where(file => !Path.GetExtension(file).Equals(kind, StringComparison.OrdinalIgnoreCase)))
        {
            if (isolates) throw RowIsolation.Refuse($"{folder.PathOf(other)} is not a {kind} annotation", "keep one format");
            findings.Note(
                NoticeCode.UnusedFile, $"read the {kind} annotations, and ignored [file] of another format", folder.PathOf(other));
        }

        IEnumerable<string> unread = folder.Others.Except(folder.With(".json", ".xml", ".txt", ".yaml", ".yml", ".names", ".labels"));
        UnusedFiles.Note(unread.Where(folder.IsChosen).Select(folder.PathOf), UnusedFiles.NoImages, notice);

        Dictionary<string, RowRole> listed = all.Any(static one => one.Split is not null) ? [] : SplitLists.Read(folder);
        bool listsAll = listed.ContainsValue(RowRole.Training);
        Annotation[] chosen =
        [
            .. WithUnannotated(folder, all, coco is null).Where(one => folder.IsChosen(one.Image) && one.Boxes is not null)
                .Select(one => one with { Split = SplitOf(one) }).Where(IsListed)
                .OrderBy(static one => LocalFiles.NaturalKey(Path.GetFileName(one.Image)), StringComparer.Ordinal),
        ];
        group ??= ReadingGroup.Alone;
        ImageEntry[] entries = ImageShares.Assign(Array.ConvertAll(chosen, one => folder.EntryOf(one.Image)), path, group);
        Dictionary<ImageEntry, Annotation> annotations = entries.Zip(chosen).ToDictionary();
        if (!keepsScouts)
        {
            // Tools write an empty annotation for every file, so only a box shows that a scout is wanted.
            foreach (ImageEntry scan in entries.Where(static entry => entry.IsDicom)) scan.IsChosen = annotations[scan].Boxes!.Any();
            if (isolates) ArchiveExport.CheckIsolation(entries);
            entries = ArchiveExport.RemoveExtras(entries, notice, group);
        }

        NoteUnannotated(Array.FindAll(entries, entry => annotations[entry].File == ""), entries.Length, findings, notice);
        List<MeasuredAnnotation> measured = MeasureAll(entries, annotations, findings, group);
        // Release 331e1596 weighed the evidence under all rules, and its runs may have annotations that the sizes alone would refuse.
        bool followsSizes = orientsBySize && (skipBad || measured.All(BoxOrientation.AgreesWithSize));
        var orientation = new BoxOrientation(measured, findings) { FollowsSizes = followsSizes };
        AnnotatedImage[] images = [.. Check(folder, measured, orientation)];
        foreach (Notice found in findings.Notices) notice(found);
        return images;

        RowRole? SplitOf(Annotation one) => listed.TryGetValue(one.Image, out RowRole split)
            ? split
            : one.Split ?? folder.SplitOf(one.Image) ?? folder.SplitOf(one.File);

        bool IsListed(Annotation one)
        {
            if (one.Split is not null || !listsAll) return true;
            findings.Note(NoticeCode.UnusedRows, "left out [image] that no split lists", folder.PathOf(one.Image));
            return false;
        }
    }

    /// <summary>Returns the images to evaluate on: the test split, or else the validation split, or else all.</summary>
    /// <inheritdoc cref="Open"/>
    public static AnnotatedImage[] OpenHeldOut(
        string path, bool skipBad, Action<Notice> notice, ReadingGroup? group = null, bool orientsBySize = false, bool keepsScouts = false)
    {
        AnnotatedImage[] all = Open(path, skipBad, notice, group, orientsBySize, keepsScouts: keepsScouts);
        if (AnnotatedImage.HasObjects(all)) return AnnotatedImage.CreateSources(notice).ChooseScored(all);
        throw new InvalidDataException($"{path} has no image with a box, so it cannot measure a detector: add annotations");
    }

    /// <summary>Returns the share of a side by which a box may exceed its image.</summary>
    public static double SlackOf(double pixels) => Math.Max(Slack, 1.01 / pixels);

    /// <summary>Parses a number of an annotation file; NaN if it is none.</summary>
    public static double Number(string? text) =>
        double.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out double value) ? value : double.NaN;

    /// <summary>Returns one annotation for each image and split. The file of an image without one is "".</summary>
    private static IEnumerable<Annotation> WithUnannotated(AnnotatedFolder folder, List<Annotation> all, bool omitsEmptyImages)
    {
        foreach (Annotation[] same in all.GroupBy(static one => (one.Image, one.Split)).Select(static group => group.ToArray()))
        {
            if (same is [var only]) yield return only;
            else if (same[0].File == same[1].File) folder.Findings.BadFile(folder.PathOf(same[0].File), $"it lists {same[0].Image} twice");
            else folder.Findings.BadFile(folder.PathOf(same[1].File), $"{folder.PathOf(same[0].File)} also describes {same[0].Image}");
        }

        // Folders without any annotation hold masks, previews or unlabeled test images.
        HashSet<string> annotated = [.. all.Select(static one => AnnotatedFolder.FolderOf(one.Image))];
        foreach (string image in folder.Images.Except(all.Select(static one => one.Image)).Where(folder.IsChosen))
        {
            bool isEmpty = omitsEmptyImages && annotated.Contains(AnnotatedFolder.FolderOf(image));
            if (omitsEmptyImages && !isEmpty && folder.Findings.IsolatesImages)
            {
                throw RowIsolation.Refuse($"no image in the folder of {folder.PathOf(image)} is annotated", "move that folder away");
            }

            if (isEmpty) yield return new("", image, []);
            else folder.Findings.Note(NoticeCode.UnusedRows, "left out [image] without annotations", folder.PathOf(image));
        }
    }

    private static void NoteUnannotated(ImageEntry[] bare, int images, AnnotationFindings findings, Action<Notice> notice)
    {
        foreach (ImageEntry image in bare)
        {
            findings.Note(NoticeCode.AdjustedAnnotations, "assumed no objects in [image] without an annotation file", image.Path);
        }

        if (2 * bare.Length <= images) return;
        notice.Invoke(NoticeCode.MissingLabels,
            $"{bare.Length:N0} of {images:N0} images have no annotation file, and count as empty: remove those not labeled yet");
    }

    private static IEnumerable<AnnotatedImage> Check(AnnotatedFolder folder, List<MeasuredAnnotation> measured, BoxOrientation orientation)
    {
        foreach (MeasuredAnnotation one in measured)
        {
            BoxOrientation evidence = folder.Findings.IsolatesImages ? new([one], folder.Findings) : orientation;
            if (ReadBoxes(folder, one, evidence) is not { } boxes) continue;
            yield return new(one.Entry, one.Header, boxes) { Split = one.Annotation.Split };
        }
    }

    private static List<MeasuredAnnotation> MeasureAll(
        ImageEntry[] entries, Dictionary<ImageEntry, Annotation> annotations, AnnotationFindings findings, ReadingGroup group)
    {
        ImageHeader?[] headers = ImageShares.Read<ImageHeader>(entries, group, static entry => entry.ReadHeader());
        List<MeasuredAnnotation> measured = [];
        for (int at = 0; at < entries.Length; at++)
        {
            // Every rank reads a bad image again, for its error.
            if ((headers[at] ?? Measure(entries[at])) is { } header) measured.Add(new(annotations[entries[at]], entries[at], header));
        }

        return measured;

        ImageHeader? Measure(ImageEntry entry)
        {
            try
            {
                return entry.ReadHeader();
            }
            catch (InvalidDataException error)
            {
                findings.BadImage(entry.Path, error);
                return null;
            }
        }
    }

    /// <summary>Returns the boxes in the upright image; null if the annotation is for an image of another shape.</summary>
    private static Box[]? ReadBoxes(AnnotatedFolder folder, MeasuredAnnotation measured, BoxOrientation orientation)
    {
        (Annotation annotation, ImageEntry entry, _) = measured;
        (int Height, int Width) size = measured.Size;
        if (!annotation.Boxes!.Any()) return [];
        string path = folder.PathOf(annotation.File);
        (double height, double width) = annotation.Size ?? size;
        bool isTurned = orientation.FollowsSizes ? measured.StatesExactStoredSize : measured.StatesStoredSize;
        if (isTurned) (height, width) = (width, height);
        if (Math.Abs((width * size.Height / (height * size.Width)) - 1) is not <= AspectTolerance)
        {
            folder.Findings.BadFile(path, $"it gives {entry.Path} {width}×{height} pixels, but the image has {size.Width}×{size.Height}");
            return null;
        }

        if ((height, width) != size)
        {
            folder.Findings.Note(
                NoticeCode.AdjustedAnnotations, "scaled the boxes of [image] resized after annotation", entry.Path);
        }

        bool isStored = orientation.IsStored(measured);
        if (isStored && measured.IsSideways) (height, width) = (width, height);
        return
        [
            .. annotation.Boxes!.Select(box => CheckBox(folder, annotation, box, height, width)).OfType<Box>()
                .Select(box => isStored ? BoxOrientation.Rotate(box, measured.Orientation) : box),
        ];
    }

    /// <summary>Returns a box in fractions of the size that its file assumes; null if it is skipped.</summary>
    private static Box? CheckBox(AnnotatedFolder folder, Annotation annotation, WrittenBox written, double height, double width)
    {
        (double across, double down) = annotation.IsRelative ? (1, 1) : (width, height);
        (double slackX, double slackY) = (SlackOf(width), SlackOf(height));
        var box = new Box(
            written.Label, (float)(written.Left / across), (float)(written.Top / down), (float)(written.Right / across),
            (float)(written.Bottom / down));
        string? problem = !float.IsFinite(box.Area) ? "has a coordinate that is missing or not a number"
            : box.Width < 0 || box.Height < 0 ? "has a negative width or height"
            : box.Left < -slackX || box.Right > 1 + slackX || box.Top < -slackY || box.Bottom > 1 + slackY
                ? $"lies outside {annotation.Image}, which has {width}×{height} pixels"
                : null;
        if (problem is null && box.Clip() is { Area: > 0 } inside) return inside with { IsCrowd = written.IsCrowd };

        string place = $"{folder.PathOf(annotation.File)}, {written.Place}";
        string corners = $"({written.Left:0.###}, {written.Top:0.###}) to ({written.Right:0.###}, {written.Bottom:0.###})";
        string unit = annotation.IsRelative ? ", in fractions of the image," : "";
        // A click without a drag leaves a box without an area, and well-known datasets have some.
        if (problem is null) folder.Findings.Note(NoticeCode.UnusedRows, "left out [box] without an area", place);
        else folder.Findings.BadBox(place, $"the box from {corners}{unit} {problem}");
        return null;
    }
}
