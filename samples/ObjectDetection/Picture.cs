using System.Xml.Linq;
using Skein.Data.Images;

namespace ObjectDetection;

/// <summary>A box by its center and size, as fractions of the picture.</summary>
internal sealed record Box(string Label, float X, float Y, float Width, float Height, float Score = 1)
{
    public float IntersectionOverUnion(Box other)
    {
        float shared = Overlap(X, Width, other.X, other.Width) * Overlap(Y, Height, other.Y, other.Height);
        return shared / ((Width * Height) + (other.Width * other.Height) - shared);

        static float Overlap(float a, float aSize, float b, float bSize) =>
            Math.Max(0, Math.Min(a + (aSize / 2), b + (bSize / 2)) - Math.Max(a - (aSize / 2), b - (bSize / 2)));
    }
}

/// <summary>An image's pixels with its boxes. The boxes are mirrored already; the pixels are mirrored when they become a tensor.</summary>
internal sealed record Picture(byte[] Pixels, Box[] Boxes, long[] FlippedDimensions)
{
    public static readonly ImageShape Shape = new(Height: 120, Width: 160, Channels: 3);

    public static Picture[] ReadAll(string folder, string split) =>
    [
        .. File.ReadLines(Path.Combine(folder, "ImageSets", "Main", $"{split}.txt"))
            .Where(name => name.Trim().Length > 0).Select(name => Read(folder, name.Trim())),
    ];

    public IEnumerable<Picture> Mirrors() =>
    [
        this,
        new(Pixels, [.. Boxes.Select(box => box with { Y = 1 - box.Y })], [0]),
        new(Pixels, [.. Boxes.Select(box => box with { X = 1 - box.X })], [1]),
        new(Pixels, [.. Boxes.Select(box => box with { X = 1 - box.X, Y = 1 - box.Y })], [0, 1]),
    ];

    private static Picture Read(string folder, string name)
    {
        var pixels = new byte[Shape.Length];
        ImageDecoder.Decode(File.ReadAllBytes(Path.Combine(folder, "JPEGImages", $"{name}.jpg")), Shape, pixels);
        var annotation = XElement.Load(Path.Combine(folder, "Annotations", $"{name}.xml"));
        float width = Number(annotation, "width"), height = Number(annotation, "height");
        IEnumerable<Box> boxes =
            from item in annotation.Elements("object")
            let box = item.Element("bndbox")!
            let x = (From: Number(box, "xmin") / width, To: Number(box, "xmax") / width)
            let y = (From: Number(box, "ymin") / height, To: Number(box, "ymax") / height)
            where x.To > x.From && y.To > y.From
            select new Box((string)item.Element("name")!, (x.From + x.To) / 2, (y.From + y.To) / 2, x.To - x.From, y.To - y.From);
        return new Picture(pixels, [.. boxes], []);
    }

    private static float Number(XElement parent, string name) => (float)parent.Descendants(name).First();
}
