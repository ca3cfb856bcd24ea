using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Preprocessing.Images;

namespace Skein.Data.Detection;

/// <summary>Counts the images whose shape does not suit a detector's input. Not thread-safe.</summary>
/// <param name="canvas">The input.</param>
/// <param name="unit">"image" or "frame".</param>
internal sealed class ShapeCheck(InputCanvas canvas, string unit = "image")
{
    private long seen, unsuited;
    private string example = "";

    /// <summary>Checks images that every rank knows.</summary>
    public static void Run(IReadOnlyList<AnnotatedImage> images, ImageShape input, Action<Notice> notify)
    {
        var check = new ShapeCheck(input.Canvas);
        foreach (AnnotatedImage image in images) check.Add(image.Size);
        check.Conclude(ReadingGroup.Alone, notify);
        if (input.TurnsScans) return;
        var unturned = from image in images
                       where !image.Header.ChooseView(turnsScans: true).IsStored
                       select (image.Entry, ScanFlaws.Unturned);
        foreach (Notice warning in ScanWarnings.Describe(unturned, ReadingGroup.Alone)) notify(warning);
    }

    /// <summary>Warns of images that predictions see at a larger scale than training, whose batches have one shape.</summary>
    public static void CheckTraining(AnnotatedImage[] images, ImageShape input, Action<Notice> notify)
    {
        AnnotatedImage[] shrunk = Array.FindAll(images, image => IsShrunk(image.ChooseView(input).SliceSize));
        if (shrunk is []) return;
        notify.Invoke(NoticeCode.ImageGeometry,
            $"training shrinks {shrunk.Length:N0} of {Plural.Count(images.Length, "image")}, such as {shrunk[0].Entry.Path}, to its input "
            + $"of {input.Width}×{input.Height}, so they teach smaller objects than they show: train a new detector with a quarter of "
            + "such images or more");

        bool IsShrunk((int Height, int Width) size) => input.Canvas.Distorts(size) && !input.Canvas.Orient(size).Distorts(size);
    }

    public void Add((int Height, int Width) image)
    {
        seen++;
        if (!canvas.Orient(image).Distorts(image)) return;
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
