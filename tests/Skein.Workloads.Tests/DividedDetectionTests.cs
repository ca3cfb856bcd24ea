using Skein.Collectives;
using Skein.Data.Detection;
using Skein.Data.Images;
using Skein.TestKit;
using Skein.Workloads.Detection;
using Skein.Workloads.Images;
using Skein.Workloads.Tasks;
using SkiaSharp;

namespace Skein.Workloads.Tests;

/// <summary>Ranks that divide a detector's images, against one process.</summary>
public sealed class DividedDetectionTests : IDisposable
{
    private const int Images = 60;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-detection-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public void Ranks_hold_a_third_of_the_pixels_and_have_the_batches_and_the_score_of_one_process()
    {
        WriteImages();
        var task = new ImageTask { Size = 32, Large = (Images, 0), NeedsAllImages = false };
        var whole = new PreparedDetection(folder, task, null);
        double expected = Score(whole);
        Assert.InRange(expected, 0.01, 0.99);

        Ranks.Run(3, TransportKind.Tcp, group =>
        {
            var divided = new PreparedDetection(folder, task with { Group = SharedReading.Of(group) }, null);
            group.Barrier();
            // From here on, reading another rank's image fails.
            if (group.Rank == 0) Array.ForEach(Directory.GetFiles(folder), File.Delete);
            group.Barrier();

            Assert.InRange(divided.Training.Concat(divided.Validation).Count(static image => image.Scanned!.Pixels is not null), 19, 21);
            FetchedDatasetTests.AssertSameBatches(group, CreateDataset(whole), CreateDataset(divided));
            Assert.Equal(expected, Score(divided));
        });
    }

    private static DetectionDataset CreateDataset(PreparedDetection images) => new(
        new(images.Spec.Input, images.IsLarge, images.Owners),
        images.Training,
        new(images.Spec, images.Training.SelectMany(static image => image.Boxes)),
        ImageAugmentation.Flip);

    // The model always finds the left half, and is surer in a brighter image.
    private static double Score(PreparedDetection images)
    {
        DetectorSpec spec = images.Spec;
        using var predictor = new DetectionPredictor(spec, (pixels, shape, _, _) => [.. pixels.Chunk(shape.Length).Select(Find)], null);
        predictor.ScoresOwnedImages = images.Owners is not null;
        return predictor.Score(images.Training, new(), peers: images.Owners).Metrics[AveragePrecision.Map50];

        Box[] Find(byte[] image) => [new(spec.Labels[0], 0, 0, 0.5f, 1, image[0] / 255f)];
    }

    private void WriteImages()
    {
        File.WriteAllText(Path.Combine(folder, "classes.txt"), "half");
        for (int image = 0; image < Images; image++)
        {
            using var bitmap = new SKBitmap(32, 32);
            bitmap.Erase(new SKColor((byte)(4 * image), 9, 99));
            using SKData encoded = bitmap.Encode(SKEncodedImageFormat.Png, 100);
            File.WriteAllBytes(Path.Combine(folder, $"{image}.png"), encoded.ToArray());
            File.WriteAllText(Path.Combine(folder, $"{image}.txt"), image % 3 == 0 ? "0 0.75 0.5 0.5 1" : "0 0.25 0.5 0.5 1");
        }
    }
}
