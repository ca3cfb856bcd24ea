using Skein.Data.Images;
using Skein.Data.Images.Clips;
using Skein.Preprocessing.Images;

namespace Skein.Data.Detection;

/// <summary>Runs a detector, and returns each image's boxes in fractions of its pixels. Must be thread-safe.</summary>
/// <param name="pixels">[n, height, width, 3].</param>
/// <param name="shape">Their shape: the detector's input, or that with swapped sides.</param>
/// <param name="threshold">Null for the detector's own.</param>
/// <param name="max">The limit of boxes in an image.</param>
internal delegate Box[][] DetectBatch(byte[] pixels, ImageShape shape, float? threshold, int max);

/// <summary>Takes images and frames to a detector's input, and its boxes back to them. Thread-safe.</summary>
internal sealed class BoxFinder(ImageShape input, DetectBatch detect)
{
    /// <summary>Decodes images as one batch, or as two if some are portrait and others landscape.</summary>
    public IEnumerable<(byte[] Pixels, ImageShape Shape, int[] Indices)> Decode(AnnotatedImage[] images)
    {
        var byShape = Enumerable.Range(0, images.Length).GroupBy(at => input.Orient(images[at].ChooseView(input).SliceSize));
        foreach (IGrouping<ImageShape, int> batch in byShape)
        {
            var pixels = new byte[batch.Count() * input.Length];
            foreach ((int place, int at) in batch.Index())
            {
                Span<byte> canvas = pixels.AsSpan(place * input.Length, input.Length);
                // The pixels that training keeps in memory have the input's own shape.
                if (batch.Key == input) images[at].Read(input, canvas);
                else images[at].Entry.Decode(batch.Key, canvas);
            }

            yield return (pixels, batch.Key, [.. batch]);
        }
    }

    public Box[][] FindInImages(AnnotatedImage[] images, float? threshold, int max)
    {
        var found = new Box[images.Length][];
        foreach ((byte[] pixels, ImageShape shape, int[] indices) in Decode(images))
        {
            foreach ((int at, Box[] boxes) in indices.Zip(detect(pixels, shape, threshold, max)))
            {
                found[at] = ToImage(boxes, shape.Canvas.Plan(images[at].ChooseView(input)));
            }
        }

        return found;
    }

    /// <summary>Returns the boxes of frames of one size, whose pixels <see cref="ClipSet.Fit"/> has written.</summary>
    public Box[][] FindInFrames(byte[] pixels, (int Height, int Width) size, float? threshold, int max)
    {
        ImageShape shape = input.Orient(size);
        ScanTransform transform = shape.Canvas.Plan(VoxelOrder.OfPicture(size));
        return Array.ConvertAll(detect(pixels, shape, threshold, max), boxes => ToImage(boxes, transform));
    }

    private static Box[] ToImage(Box[] found, ScanTransform transform)
    {
        List<Box> inside = [];
        foreach (Box box in found)
        {
            if (transform.ToImage(box.ToEdges()) is { } edges) inside.Add(box.WithEdges(edges));
        }

        return [.. inside];
    }
}
