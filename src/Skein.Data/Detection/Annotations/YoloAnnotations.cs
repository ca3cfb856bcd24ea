using System.Globalization;
using Skein.Core.Files;

namespace Skein.Data.Detection.Annotations;

/// <summary>Reads YOLO's text files: one for each image, with a line <c>class x y width height</c> or a polygon for each object.</summary>
/// <remarks>
/// Spaces, commas or semicolons separate the numbers. A polygon counts as its bounding box, and a sixth number is ignored.
/// </remarks>
internal static class YoloAnnotations
{
    /// <summary>Returns whether a file has a name that tools give to the list of classes.</summary>
    public static bool MayNameClasses(string file) => Path.GetFileName(file).ToLowerInvariant() is var name
        && (name is "classes.txt" || Path.GetExtension(name) is ".names" or ".labels" or ".yaml" or ".yml");

    /// <summary>Returns the annotations; null if the folder has no such file.</summary>
    public static List<Annotation>? Read(AnnotatedFolder folder)
    {
        Classes[] lists =
        [
            .. DatasetConfig.In(folder).Select(static yaml => new Classes(yaml.File, yaml.Names, yaml.Entries("kpt_shape").Count > 0)),
            .. folder.With(".txt", ".names", ".labels").Where(MayNameClasses).Select(file => ReadList(folder, file)),
        ];
        List<Annotation>? annotations = null;
        foreach (string file in folder.With(".txt").Where(static file => !MayNameClasses(file)))
        {
            byte[] content = folder.Read(file);
            // Otherwise it is a README or a list of images, whose encoding does not matter here.
            bool isLabels = folder.HasImageNamedLike(file) || AnnotatedFolder.FolderOf(file).Split('/').Contains("labels");
            if (!isLabels && !StartsWithBox(content)) continue;
            string[][] lines = Array.ConvertAll(AnnotatedFolder.SplitLines(content, folder.PathOf(file)), Split);
            annotations ??= [];
            if (folder.FindImage(file, AnnotatedFolder.StemOf(file)) is not { } image) continue;
            // labelImg writes a list into each folder, and their orders may differ.
            Classes? classes = lists.MaxBy(list => Closeness(list.File, file));
            if (classes is null)
            {
                folder.Findings.Note(
                    NoticeCode.AdjustedAnnotations, "no data.yaml or classes.txt names the classes of [file]", folder.PathOf(file));
            }

            WrittenBox[] boxes = [.. lines.SelectMany((words, index) => ReadBox(folder, file, $"line {index + 1}", words, classes))];
            annotations.Add(new(file, image, boxes) { IsRelative = true });
        }

        return annotations;
    }

    private static bool StartsWithBox(byte[] content)
    {
        string[]? first = EncodedText.Preview(content).Split('\r', '\n').Select(Split).FirstOrDefault(static words => words.Length > 0);
        return first is { Length: >= 5 } && first.All(static word => double.IsFinite(AnnotatedImages.Number(word)));
    }

    // Scripts separate the numbers by commas or semicolons too, or write decimal commas between other separators.
    private static string[] Split(string line)
    {
        string[] words =
        [
            .. line.Replace(';', ' ').Split((char[]?)null).Select(static word => word.Trim(',')).Where(static word => word != ""),
        ];
        // Without a point, 0,0,5,0,5,0,2,0,2 could be a box with decimal commas, and must not pass for a polygon.
        bool hasPoint = line.Contains('.');
        return words is [var joined] ? (hasPoint ? joined.Split(',') : words)
            : hasPoint ? words : Array.ConvertAll(words, static word => word.Replace(',', '.'));
    }

    private static Classes ReadList(AnnotatedFolder folder, string file) => new(
        file,
        folder.ReadLines(file).Index().Where(static line => line.Item.Trim() != "")
            .ToDictionary(static line => line.Index, static line => line.Item.Trim()),
        HasKeypoints: false);

    private static (int, int) Closeness(string list, string file)
    {
        string[] own = list.Split('/')[..^1];
        int shared = own.AsSpan().CommonPrefixLength(file.Split('/'));
        return (shared, shared - own.Length);
    }

    private static WrittenBox[] ReadBox(AnnotatedFolder folder, string file, string place, string[] words, Classes? classes)
    {
        if (words.Length == 0) return [];
        double[] values = Array.ConvertAll(classes?.HasKeypoints == true && words.Length > 5 ? words[..5] : words, AnnotatedImages.Number);
        if (values is [_, _, _, _, _, var extra] && double.IsFinite(extra))
        {
            folder.Findings.Note(
                NoticeCode.AdjustedAnnotations, "ignored the sixth number, a track id or a confidence, of [box]",
                $"{folder.PathOf(file)}, {place}");
            values = values[..^1];
        }

        int number = values[0] is >= 0 and < int.MaxValue && double.IsInteger(values[0]) ? (int)values[0] : -1;
        string? label = classes is null ? number.ToString(CultureInfo.InvariantCulture) : classes.Names.GetValueOrDefault(number);
        if (number < 0 || values.Length < 5 || values.Length % 2 == 0)
        {
            folder.Findings.BadBox($"{folder.PathOf(file)}, {place}", "it is not a class number followed by x, y, width and height");
            return [];
        }

        if (label is null)
        {
            folder.Findings.BadBox($"{folder.PathOf(file)}, {place}", $"{folder.PathOf(classes!.File)} has no class {number}");
            return [];
        }

        if (values is [_, var x, var y, var width, var height])
        {
            return [new(place, label, x - (width / 2), y - (height / 2), x + (width / 2), y + (height / 2))];
        }

        folder.Findings.Note(NoticeCode.AdjustedAnnotations, "used the bounding boxes of [polygon]", $"{folder.PathOf(file)}, {place}");
        double[] xs = [.. values.Where(static (_, at) => at % 2 == 1)], ys = [.. values.Where(static (_, at) => at > 0 && at % 2 == 0)];
        return [new(place, label, xs.Min(), ys.Min(), xs.Max(), ys.Max())];
    }

    private sealed record Classes(string File, Dictionary<int, string> Names, bool HasKeypoints);
}
