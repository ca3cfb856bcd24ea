using Skein.Data.Images.Volumes;
using Skein.Data.Segmentation;
using Skein.Data.Tests.Images;
using Skein.TestKit;
using Skein.Workloads.Images;
using Skein.Workloads.Segmentation;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>Training keeps the size of a structure if the model knows the size of its pixels.</summary>
public sealed class ScanZoomTests : IDisposable
{
    private const int Side = 64, SquareSide = 32;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-zoom-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(7, true, false)]
    [InlineData(7, false, true)]
    [InlineData(6, true, true)]
    [Trait("Tier", "Full")]
    public void Training_zooms_scans_only_without_a_known_spacing(int rules, bool statesSpacing, bool zooms)
    {
        for (int number = 0; number < 10; number++) WriteSquare(number, statesSpacing);
        var data = PreparedSegmentation.Open(folder, new() { Rules = new(rules) }, initial: null);
        using var training = new SegmentationDataset(new(data.Sides.Training, data.Spec), ImageAugmentation.Flip);

        double[] growths =
        [
            .. from epoch in Enumerable.Range(0, 30)
               from mask in ReadMasks(training, epoch)
               let isCropped = mask.Contains(MaskClasses.Ignored)
               where !isCropped
               select Math.Log((double)mask.Count(static label => label == 1) / (SquareSide * SquareSide)),
        ];

        // Stretching changes the logarithm of an area by up to 0.12, and zooming by 0.24 more. Whole pixels add a little.
        (double min, double max) = zooms ? (0.2, 0.4) : (0.05, 0.16);
        Assert.InRange(growths.Max(), min, max);
        Assert.InRange(growths.Min(), -max, -min);
    }

    private static byte[][] ReadMasks(SegmentationDataset training, int epoch)
    {
        using var scope = NewDisposeScope();
        Tensor masks = training.ForEpoch(1, epoch).Gather([.. Enumerable.Range(0, training.Count)], CPU).Labels;
        return [.. masks.bytes.ToArray().Chunk(Side * Side)];
    }

    private void WriteSquare(int number, bool statesSpacing)
    {
        int[] mask = [.. Enumerable.Range(0, Side * Side).Select(static at => IsInside(at / Side) && IsInside(at % Side) ? 1 : 0)];
        var file = new TestDicom(Side, Side, Array.ConvertAll(mask, label => (200 * label) + number))
        {
            [TestDicom.PatientId] = $"{number}",
            [TestDicom.Position] = @"0\0\0",
            [TestDicom.Orientation] = @"1\0\0\0\1\0",
        };
        if (statesSpacing) file[(uint)DicomTag.PixelSpacing] = @"2\2";
        TestImages.Save($"{folder}/images/{number}.dcm", file.Encode());
        TestImages.Save($"{folder}/masks/{number}.png", MaskLabels.EncodePng(mask, Side, Side));

        static bool IsInside(int place) => place is >= (Side - SquareSide) / 2 and < (Side + SquareSide) / 2;
    }
}
