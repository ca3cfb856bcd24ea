using Skein.Data.Images;

namespace Skein.Data.Detection;

/// <summary>Counts the images whose shape does not suit a detector's input. Not thread-safe.</summary>
/// <param name="canvas">The input.</param>
/// <param name="unit">"image" or "frame".</param>
internal sealed class ShapeCheck(InputCanvas canvas, string unit = "image")
{
    // An image whose longer side gets less of the input's has smaller objects than most training images.
    private const double UsualScale = 0.7;

    private long seen, unsuited;
    private string example = "";

    /// <summary>Checks images that every rank knows.</summary>
    public static void Run(IEnumerable<AnnotatedImage> images, ImageShape input, Action<Notice> notify)
    {
        var check = new ShapeCheck(input.Canvas);
        foreach (AnnotatedImage image in images) check.Add(image.Size);
        check.Conclude(ReadingGroup.Alone, notify);
    }

    public void Add((int Height, int Width) image)
    {
        seen++;
        (int height, int width) = canvas.Place(image).Content;
        bool shrinks = Math.Max(height, width) < UsualScale * Math.Max(canvas.Height, canvas.Width);
        if (!shrinks && !canvas.Distorts(image)) return;
        if (unsuited++ == 0) example = $"{image.Width}×{image.Height}";
    }

    /// <summary>Raises the notice about the images of all ranks. Collective.</summary>
    public void Conclude(ReadingGroup group, Action<Notice> notify)
    {
        long count = group.Total(unsuited);
        if (count == 0) return;
        long all = group.Total(seen);
        string size = group.AllGather(example).First(static one => one != "");
        string images = $"{count:N0} of {Plural.Count(all, unit)}, such as one of {size}, to its input of {canvas.Width}×{canvas.Height}";
        if (canvas.KeepsProportions)
        {
            notify.Invoke(NoticeCode.AdjustedImages,
                $"the detector shrinks and pads {images}: if it misses small objects, train a new one with more images of that shape");
        }
        else
        {
            notify.Invoke(NoticeCode.ImageGeometry,
                $"the detector stretches {images}, so it may miss their objects: train a new one, which keeps proportions");
        }
    }
}
