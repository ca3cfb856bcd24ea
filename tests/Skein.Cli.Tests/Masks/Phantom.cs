using Skein.Core.Numerics;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Tests.Images;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>A small MRI series with a bright block and perhaps a brighter one. Two consecutive series belong to one patient.</summary>
internal sealed record Phantom(int Number, int Gain = 1, int SecondValue = 7)
{
    public const int Slices = 3, Height = 18, Width = 21, Area = Height * Width;

    public int[] Mask => [.. Enumerable.Range(0, Slices * Area).Select(MarkPixel)];

    public int[] Values => [.. Mask.Select((label, at) => Gain * ((60 * Math.Min(label, 2)) + new SplitMix64(Number, at).Next(40)))];

    public string Name => $"planted{Number}";

    /// <summary>Writes DICOM files and their masks, and returns the folder.</summary>
    public static string Write(string folder, IEnumerable<Phantom> series, bool namesPatients = true)
    {
        foreach ((Phantom one, int slice) in from one in series from slice in Enumerable.Range(0, Slices) select (one, slice))
        {
            Range pixels = (slice * Area)..((slice + 1) * Area);
            var file = new TestDicom(Height, Width, one.Values[pixels])
            {
                [TestDicom.Modality] = "MR",
                [TestDicom.PatientId] = namesPatients ? $"planted-id{one.Number / 2}" : "",
                [TestDicom.SeriesId] = $"1.{one.Number}",
                [TestDicom.Position] = $@"0\0\{slice}",
                [(uint)DicomTag.PixelSpacing] = @"1\1",
            };
            TestImages.Save($"{folder}/images/{one.Name}/{slice}.dcm", file.Encode());
            TestImages.Save($"{folder}/masks/{one.Name}/{slice}.png", MaskLabels.EncodePng(one.Mask.AsSpan(pixels), Height, Width));
        }

        return folder;
    }

    /// <summary>Reads one mask file of a slice's size.</summary>
    public static int[] ReadSlice(string file)
    {
        var labels = new int[Area];
        ImageSet.Open(file)[0].OpenVolume().ReadLabels(0, labels);
        return labels;
    }

    /// <summary>Reads its mask from the output of <c>skein predict</c>.</summary>
    public int[] ReadPrediction(string folder) =>
        [.. Enumerable.Range(0, Slices).SelectMany(slice => ReadSlice($"{folder}/{Name}/{slice}.png"))];

    /// <summary>Returns the Dice of each class that either mask has.</summary>
    public IEnumerable<(int Value, double Dice)> Compare(int[] predicted) =>
        from value in Mask.Union(predicted)
        where value > 0
        let shared = Mask.Zip(predicted).Count(pair => pair == (value, value))
        select (value, 2.0 * shared / Mask.Concat(predicted).Count(label => label == value));

    private int MarkPixel(int at)
    {
        int y = (at % Area / Width) - (Number % 5) - (at / Area);
        int x = (at % Width) - (Number % 3);
        if (y is < 2 or > 9) return 0;
        return x is >= 1 and < 9 ? 1 : x is >= 11 and < 18 ? SecondValue : 0;
    }
}
