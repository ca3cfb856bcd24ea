using System.Text.Json;
using Skein.Core.Files;
using Skein.Data.Detection.Annotations;
using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Segmentation.Layouts;

/// <summary>Lists the images of a COCO dataset with masks, which are drawn from its polygons whenever they are read.</summary>
/// <remarks>
/// Polygons and run lengths refer to the upright image, and categories are matched by name across files. Smaller objects lie on top of
/// larger ones, and a crowd counts as its class. Mask files take precedence over a COCO file, unless the user passes that file.
/// </remarks>
internal sealed class CocoMasks
{
    private const string Field = "segmentation";

    private readonly AnnotatedFolder folder;
    private readonly Dictionary<string, int> values = new(StringComparer.OrdinalIgnoreCase);
    private readonly int background;

    // Classes are matched by their names, because each export numbers its own.
    private CocoMasks(AnnotatedFolder folder, MaskRequest request)
    {
        this.folder = folder;
        foreach ((int value, string name) in request.Names) values[name] = value;
        background = request.Model?.Classes.Values[0] ?? values.GetValueOrDefault(MaskClassFit.Background);
        values.TryAdd(MaskClassFit.Background, background);
    }

    /// <summary>Returns the images that the COCO files of a path list, and counts its other files.</summary>
    /// <exception cref="InvalidDataException">A file is damaged, an image is missing, or an object has only a box.</exception>
    public static MaskedImage[] List(string path, MaskRequest request)
    {
        var folder = new AnnotatedFolder(path, new(request.SkipBad));
        CocoFile[] files = CocoFile.Find(folder);
        if (files is []) return [];
        var reader = new CocoMasks(folder, request);
        Dictionary<string, RowRole> splits = files.Any(static file => file.Split is not null) ? [] : SplitLists.Read(folder);
        MaskedImage[] images = [.. files.SelectMany(file => reader.Read(file, splits))];
        foreach (Notice notice in folder.Findings.Notices) request.Notify(notice);
        IEnumerable<string> unlisted = folder.Images.Select(folder.PathOf).Except(images.Select(static one => one.Image.Path));
        UnusedFiles.Note(unlisted, "without COCO annotations", request.Notify);
        IEnumerable<string> others = folder.Others.Except(files.Select(static file => file.Name));
        if (splits.Count > 0) others = others.Except(SplitLists.Find([.. others], SplitLists.MainTask).Select(static list => list.File));
        UnusedFiles.Note(others.Select(folder.PathOf), UnusedFiles.NoImages, request.Notify);
        if (!splits.ContainsValue(RowRole.Training)) return images;

        MaskedImage[] omitted = Array.FindAll(images, static one => one.Image.Split is null);
        UnusedFiles.Note(MaskedImages.ListEntries(omitted), "in no split's list", request.Notify);
        return Array.FindAll(images, static one => one.Image.Split is not null);
    }

    private static Extent Locate(JsonItem annotation) => annotation.Field(Field) switch
    {
        { ValueKind: JsonValueKind.Object } => new(annotation.Offset, annotation.Length),
        { ValueKind: JsonValueKind.Array } list when list.GetArrayLength() > 0 => new(annotation.Offset, annotation.Length),
        _ => default,
    };

    private static (int Start, int End)[] ReadRuns(Stream json, int textStart, CocoObject<Extent> marked, CocoShape shape)
    {
        var bytes = new byte[marked.Shape.Length];
        json.Position = textStart + marked.Shape.Offset;
        json.ReadExactly(bytes);
        try
        {
            using var annotation = JsonDocument.Parse(bytes);
            return shape.ListRuns(annotation.RootElement.GetProperty(Field));
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or KeyNotFoundException)
        {
            throw new InvalidDataException($"the {Field} of {marked.Place} is invalid: {error.Message}", error);
        }
    }

    private IEnumerable<MaskedImage> Read(CocoFile file, Dictionary<string, RowRole> splits)
    {
        CocoContents<Extent> contents = file.Read(Locate);
        foreach (string label in contents.Labels.Where(label => !values.ContainsKey(label)))
        {
            values[label] = Enumerable.Range(1, values.Count + 1).Except(values.Values).First();
        }

        ImageEntry source = folder.EntryOf(file.Name);
        var named = contents.Labels.DistinctBy(label => values[label]).ToDictionary(label => values[label]);
        MaskNames[] names = [new(source.Path, named)];

        // As the label of a mask, it keeps the cache from serving one with other values.
        string numbering = string.Join(',', named.Keys.Prepend(background));
        foreach (CocoImage<Extent> listed in contents.Images)
        {
            if (folder.FindImage(file.Name, listed.FileName, file.Split) is not { } name) continue;
            if (listed.Objects.FindAll(static marked => marked.Shape.Length == 0) is [var box, ..])
            {
                folder.Findings.BadFile(source.Path, $"{box.Place} has no polygon, and boxes need --task detection");
                continue;
            }

            ImageEntry image = folder.EntryOf(name);
            image.Split = splits.TryGetValue(name, out RowRole split) ? split : file.Split ?? folder.SplitOf(name);
            var mask = new ImageEntry($"{source.Path} ({name})", numbering, () => Draw(file, listed, image))
            {
                File = source.File,
                Stored = source.Stored,
            };
            yield return new(image, [mask]) { Names = names };
        }
    }

    private byte[] Draw(CocoFile file, CocoImage<Extent> listed, ImageEntry image)
    {
        (int height, int width) = image.Measure();
        if (listed.Size is { } stated && stated != (height, width))
        {
            throw new InvalidDataException($"it is for {stated.Width}×{stated.Height} pixels, but the upright image has {width}×{height}");
        }

        EncodedText text = folder.OpenText(file.Name);
        using Stream json = text.OpenBytes();
        if (!text.IsUtf8) throw new InvalidDataException($"masks are read from {folder.PathOf(file.Name)} by position: save it as UTF-8");
        var objects = listed.Objects.ConvertAll(
            marked => (Value: values[marked.Label], Runs: ReadRuns(json, text.MarkBytes, marked, new(height, width))));
        var labels = new int[height * width];
        Array.Fill(labels, background);

        // Smaller objects lie on top, so that an organ hides no lesion.
        var largestFirst = objects.OrderByDescending(static one => one.Runs.Sum(static run => (long)run.End - run.Start));
        foreach (var (value, runs) in largestFirst)
        {
            foreach ((int start, int end) in runs)
            {
                for (int at = start; at < end; at++) labels[(at % height * width) + (at / height)] = value;
            }
        }

        return MaskLabels.EncodePng(labels, height, width);
    }

    /// <summary>The bytes of an annotation in its file; the default if it has no segmentation.</summary>
    private readonly record struct Extent(long Offset, int Length);
}
