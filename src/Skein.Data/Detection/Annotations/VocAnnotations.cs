using System.Text;
using System.Xml;
using System.Xml.Linq;
using Skein.Data.Images;

namespace Skein.Data.Detection.Annotations;

/// <summary>Reads Pascal VOC's XML files, one for each image.</summary>
internal static class VocAnnotations
{
    private const int DeepestElement = 32;

    private static readonly XmlReaderSettings Settings = new() { DtdProcessing = DtdProcessing.Ignore };

    // A file may declare an encoding such as GB2312 or Windows-1252.
    static VocAnnotations() => Encoding.RegisterProvider(CodePagesEncodingProvider.Instance);

    /// <summary>Returns the annotations; null if the folder has no such file.</summary>
    public static List<Annotation>? Read(AnnotatedFolder folder)
    {
        List<Annotation>? annotations = null;
        foreach (string file in folder.With(".xml"))
        {
            string path = folder.PathOf(file), stem = AnnotatedFolder.StemOf(file);
            XElement? root = Parse(folder, file);
            if (root is { Name.LocalName: not "annotation" })
            {
                folder.Findings.Note(NoticeCode.UnusedFile, "ignored [XML file] of another format", path);
                continue;
            }

            // Files are often renamed in pairs, which leaves the old name in the annotation.
            string written = Text(root, "filename") ?? "";
            string image = written != "" && !folder.HasImageNamedLike(file) && folder.HasImageNamedLike(written) ? written
                : ImageSet.IsImage(written) ? stem + Path.GetExtension(written) : stem;
            annotations ??= [];
            if (folder.FindImage(file, image) is not { } name) continue;
            XElement? sizes = root?.Element("size");
            (double, double) size = (Number(sizes, "height"), Number(sizes, "width"));
            WrittenBox[]? boxes = root?.Elements("object").SelectMany(ReadBox).ToArray();
            string? tool = Text(root?.Element("owner"), "name");
            annotations.Add(new(file, name, boxes) { Size = size is ( > 0, > 0) ? size : null, Tool = tool });

            IEnumerable<WrittenBox> ReadBox(XElement item, int index)
            {
                string place = $"object {index + 1}";
                if (Text(item, "difficult") == "1")
                {
                    folder.Findings.Note(NoticeCode.AdjustedAnnotations, "used ['difficult' object] like the others", path);
                }

                if ((Text(item, "name"), item.Element("bndbox")) is ({ Length: > 0 } label, { } box))
                {
                    return [new(place, label, Number(box, "xmin"), Number(box, "ymin"), Number(box, "xmax"), Number(box, "ymax"))];
                }

                folder.Findings.BadBox($"{path}, {place}", "it lacks its name or its bndbox");
                return [];
            }
        }

        return annotations;
    }

    private static XElement? Parse(AnnotatedFolder folder, string file)
    {
        try
        {
            byte[] xml = folder.Read(file);
            // Loading takes a time that grows with the square of the depth.
            using (var reader = XmlReader.Create(new MemoryStream(xml), Settings))
            {
                while (reader.Read())
                {
                    if (reader.Depth > DeepestElement) throw new XmlException($"it is nested more than {DeepestElement} levels deep");
                }
            }

            using var again = XmlReader.Create(new MemoryStream(xml), Settings);
            return XElement.Load(again);
        }
        catch (XmlException error)
        {
            folder.Findings.BadFile(folder.PathOf(file), $"it is not valid XML: {error.Message}");
            return null;
        }
    }

    private static string? Text(XElement? parent, string name) => parent?.Element(name)?.Value.Trim();

    private static double Number(XElement? parent, string name) => AnnotatedImages.Number(Text(parent, name));
}
