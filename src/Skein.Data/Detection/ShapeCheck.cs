using Skein.Data.Images;

namespace Skein.Data.Detection;

/// <summary>Counts the images whose shape does not suit a detector's input. Not thread-safe.</summary>
/// <param name="canvas">The input.</param>
/// <param name="unit">"image" or "frame".</param>
internal sealed class ShapeCheck(InputCanvas canvas, string unit = "image")
{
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
        if (!canvas.Distorts(image)) return;
        if (unsuited++ == 0) example = $"{image.Width}×{image.Height}";
    }

    /// <summary>Raises the warning about the images of all ranks. Collective.</summary>
    public void Conclude(ReadingGroup group, Action<Notice> notify)
    {
        long count = group.Total(unsuited);
        if (count == 0) return;
        long all = group.Total(seen);
        string size = group.AllGather(example).First(static one => one != "");
        string images = $"{count:N0} of {Plural.Count(all, unit)}, such as one of {size}, to its input of {canvas.Width}×{canvas.Height}";
        notify.Invoke(NoticeCode.ImageGeometry, canvas.KeepsProportions
            ? $"the detector shrinks {images}, so it may miss their small objects: train a new one with a quarter of such images or more"
            : $"the detector stretches {images}, so it may miss their objects: train a new one, which keeps proportions");
    }
}
