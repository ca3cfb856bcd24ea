using System.Text.Json;

namespace Skein.Data.Detection.Annotations;

/// <summary>Reads the boxes of COCO's JSON files.</summary>
internal static class CocoAnnotations
{
    /// <summary>Returns the annotations of all images that the files list; null if the folder has no such file.</summary>
    /// <exception cref="InvalidDataException">A file is damaged.</exception>
    public static List<Annotation>? Read(AnnotatedFolder folder)
    {
        CocoFile[] files = CocoFile.Find(folder);
        return files is [] ? null : [.. files.SelectMany(file => Read(folder, file))];
    }

    private static IEnumerable<Annotation> Read(AnnotatedFolder folder, CocoFile file)
    {
        CocoContents<Bounds?> contents = file.Read(ReadBounds);
        RowRole? split = file.Split;
        foreach (CocoImage<Bounds?> image in contents.Images)
        {
            foreach (CocoObject<Bounds?> bad in image.Objects.Where(static one => one.Shape is null))
            {
                folder.Findings.BadBox($"{folder.PathOf(file.Name)}, {bad.Place}", "its bbox is not [x, y, width, height]");
            }

            if (folder.FindImage(file.Name, image.FileName, split) is not { } name) continue;
            yield return new(file.Name, name, ListBoxes(image)) { Split = split, Size = image.Size, Tool = contents.Tool };
        }
    }

    // Lazily, because these take twice the memory of the objects.
    private static IEnumerable<WrittenBox> ListBoxes(CocoImage<Bounds?> image)
    {
        foreach (CocoObject<Bounds?> one in image.Objects)
        {
            if (one.Shape is not { } box) continue;
            yield return new(one.Place.ToString(), one.Label, box.X, box.Y, box.X + box.Width, box.Y + box.Height, one.IsCrowd);
        }
    }

    private static Bounds? ReadBounds(JsonItem annotation)
    {
        if (annotation.Field("bbox") is not { ValueKind: JsonValueKind.Array } box || box.GetArrayLength() != 4) return null;
        return new(CocoFile.ReadNumber(box[0]), CocoFile.ReadNumber(box[1]), CocoFile.ReadNumber(box[2]), CocoFile.ReadNumber(box[3]));
    }

    private readonly record struct Bounds(double X, double Y, double Width, double Height);
}
