using System.Formats.Tar;
using Skein.Data.Detection.Annotations;
using Skein.Data.Images;
using Skein.Data.Images.Streamed;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;
using Skein.Data.Segmentation;
using Skein.Preprocessing.Images;
using Skein.TestKit;
using static Skein.Data.Tests.Images.ScanFolder;
using static Skein.TestKit.TestDicom;

namespace Skein.Data.Tests.Images;

public sealed class DicomTests : IDisposable
{
    private static readonly ImageTask Latest = new() { Rules = DataRuleSet.Latest };

    private readonly ScanFolder folder = new();

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData(Implicit)]
    [InlineData(Explicit)]
    [InlineData(Deflated)]
    [InlineData(BigEndian)]
    public void Signed_values_are_rescaled_and_frames_follow_their_positions(string syntax)
    {
        Assert.Equal([-1029, -1024, -1021.5f, 4093.5f], ReadValues(CreateSlice().Encode(syntax)));
        Assert.Equal([20, 300, 1], ReadValues(CreateEnhanced().Encode(syntax)));
    }

    [Theory]
    [InlineData(Implicit)]
    [InlineData(Explicit)]
    public void A_file_needs_no_preamble(string syntax)
    {
        var slice = new TestDicom(1, 2, 5, -6) { [0x0008_0008] = "ORIGINAL" };
        Assert.Equal([5, -6], ReadValues(slice.EncodeBare(syntax)));
    }

    [Fact]
    public void Monochrome1_is_inverted_and_color_planes_are_interleaved()
    {
        var inverted = new TestDicom(1, 3, 0, 95, 4095) { [Photometric] = "MONOCHROME1", [BitsStored] = 12, [IsSigned] = 0 };
        Assert.Equal([4095, 4000, 0], ReadValues(inverted.Encode()));
        Assert.Equal([1, 3, 5, 2, 4, 6], ReadValues(CreatePlanes().Encode()));
    }

    [Fact]
    public void Jpeg_frames_may_span_fragments() => Assert.Equal([40, 40, 200, 200], ReadValues(CreateJpeg()));

    [Theory]
    [InlineData(Implicit + ".4.201", "High-Throughput JPEG 2000 (1.2.840.10008.1.2.4.201)")]
    [InlineData(Implicit + ".4.51", "JPEG Extended")]
    [InlineData(Implicit + ".4.80", "JPEG-LS")]
    [InlineData("planted", "a private one")]
    public void A_syntax_without_a_codec_is_refused_with_its_converter(string syntax, string name) =>
        MessageAssert.Names($"{name}…gdcmconv --raw", Refuse(CreateSlice().Encode(syntax)));

    [Fact]
    public void Truncated_oversized_and_nested_files_take_no_memory()
    {
        Assert.Contains("truncated", Refuse(CreateSlice().Encode()[..^1]));
        Assert.Contains("limits", Refuse(new TestDicom(65535, 65535, 1).Encode()));
        Assert.Contains("describes 8000000", Refuse(new TestDicom(2000, 2000, 1).Encode(Deflated)));
        var nested = new TestDicom();
        for (int depth = 0; depth < 100; depth++) nested = new() { [0x0009_0001] = new[] { nested } };
        Assert.Contains("damaged", Refuse(nested.Encode()));
    }

    [Fact]
    public void Mutants_are_read_or_refused_without_quoting_the_patient()
    {
        byte[][] valid =
        [
            CreateSlice().Encode(), CreateSlice().Encode(Implicit), CreateSlice().Encode(Deflated), CreateEnhanced().Encode(BigEndian),
            CreateEnhanced().Encode(), CreatePlanes().Encode(), CreateJpeg(),
        ];
        Fuzz.Run(valid, 3000, DecodeLastSlice, static error => error is InvalidDataException && !error.Message.Contains("planted"));
    }

    [Fact]
    public void A_series_follows_its_positions_and_leaves_out_its_localizer()
    {
        // Sagittal slices advance to the patient's right.
        int[] places = [5, -10, 20];
        foreach ((int number, int x) in places.Index())
        {
            byte[] slice = new TestDicom(1, 1, x) { [SeriesId] = "1", [Position] = $@"{x}\0\0", [Orientation] = @"0\1\0\0\0\-1" }.Encode();
            folder.Save($"a/IM{number}", slice);
            folder.Save($"b/1.2.840.{number}", slice);
        }

        folder.Save("b/localizer.dcm", new TestDicom(1, 1, 7) { [SeriesId] = "1", [Position] = @"0\0\0" }.Encode());

        ImageEntry[] volumes = DicomSeries.Join(ImageSet.Open(folder.Root));

        Assert.Equal(["a", "1.2.840.2", "localizer.dcm"], volumes.Select(static volume => Path.GetFileName(volume.Path)));
        Assert.Equal([20, 5, -10, 20, 5, -10, 7], volumes.SelectMany(static volume => ReadValues(volume.OpenVolume())));
    }

    [Fact]
    public void Files_without_an_extension_are_listed_even_if_one_is_damaged()
    {
        folder.Save("ct/IM1", []);
        folder.Save("ct/IM2", CreateSlice().Encode());
        folder.Save("ct/DICOMDIR", CreateSlice().Encode());
        folder.Save("ct/README", [.. "slices"u8]);
        Assert.True(ImageSet.Holds(folder.Root));

        folder.Save("photo/1.png", TestImages.Encode(1, 1, static (_, _) => TestImages.Gray(1)));
        Assert.Equal(["IM1", "IM2", "1.png"], ImageSet.Open(folder.Root).Select(static image => Path.GetFileName(image.Path)));
    }

    [Theory]
    [InlineData(1, null)]
    [InlineData(3, "patient")]
    [Trait("Tier", "Full")]
    public void No_patient_is_on_both_sides_of_the_split(int ranks, string? column)
    {
        SaveSlices(patients: 10);
        ImageTask task = Latest with { GroupColumn = column, Streamed = new(ShardBytes: 1, Files: 1, Images: 1) };

        PreparedImages images = ThreadGroup.Run(ranks, group => new PreparedImages(folder.Root, task with { Group = group }))[^1];

        Assert.Equal((8, 2), (CountPatients(images.Training), CountPatients(images.Validation)));
        Assert.Contains(images.Notices, static notice => notice.Contains("each DICOM file"));
        Assert.Null(StreamedImages.Open(folder.Root, task));

        static int CountPatients(LabeledImages split) => split.Scanned.DistinctBy(static image => image.Entry.Path[^1]).Count();
    }

    [Fact]
    public void One_identifier_for_all_patients_gets_a_warning()
    {
        SaveSlices(patients: 1);
        Assert.Contains(new PreparedImages(folder.Root, Latest).Findings, static notice => notice.Text.Contains("tell patients apart"));
    }

    [Fact]
    public void A_classifier_refuses_a_volume()
    {
        SaveSlices(patients: 10);
        folder.Save("0/volume.dcm", CreateEnhanced().Encode());
        var error = Assert.Throws<InvalidDataException>(() => new PreparedImages(folder.Root, Latest));
        MessageAssert.Names("volume.dcm…3 slices…--task segmentation", error.Message);
    }

    [Fact]
    public void A_wrong_syntax_or_high_bit_is_tolerated()
    {
        var slice = new TestDicom(1, 2, 5, -6) { [0x0028_0102] = 0 };
        Assert.Equal([5, -6], ReadValues([.. new TestDicom().Encode(Implicit), .. slice.EncodeBare(Explicit)]));
    }

    [Fact]
    public void A_mask_without_positions_follows_the_frames_of_its_file()
    {
        ImageEntry mask = ToEntry(new TestDicom(1, 1, 1, 2, 3) { [Frames] = "3" }.Encode());
        var image = new MaskedImage(ToEntry(CreateEnhanced().Encode()), [mask]) { Grid = new(SlicePlane.None, KeepsScale: true) };

        (float[] values, MaskRun[] runs) = CaseReader.Read(image, static reader => (ReadValues(reader.Volume), reader.Runs));

        Assert.Equal([(1f, 1), (20f, 2), (300f, 3)], values.Zip(runs, static (value, run) => (value, run.Value)).Order());
    }

    [Fact]
    public void Two_echoes_are_not_interleaved()
    {
        TestDicom[] slices = [.. Enumerable.Range(0, 4).Select(static at => new TestDicom(1, 1, at) { [Position] = $@"0\0\{at % 2}" })];
        foreach ((int number, TestDicom slice) in slices.Index()) folder.Save($"a/IM{number}", slice.Encode());
        ImageEntry series = Assert.Single(DicomSeries.Join(ImageSet.Open(folder.Root)));
        MessageAssert.Names("IM0…one position", Assert.Throws<InvalidDataException>(series.OpenVolume).Message);
        Assert.Contains("one position", Refuse(new TestDicom(1, 1, 1, 2, 3, 4) { [Frames] = "4", [0x5200_9230] = slices }.Encode()));
    }

    [Theory]
    [InlineData(5, 0, 60)]
    [InlineData(5, 4, 0)]
    [InlineData(6, 4, 60)]
    [InlineData(6, 60, 0)]
    public void Scans_give_way_to_their_exports_and_in_earlier_runs_to_any_picture(int rules, int pictures, int scans)
    {
        SaveSlices(patients: 10);
        for (int picture = 0; picture < pictures; picture++) folder.Save($"{picture % 2}/{picture}.png", []);
        ImageEntry[] listed = new ImageSplits(folder.Root, new() { Rules = new(rules) }, []).Training;
        Assert.Equal((scans, scans + pictures), (listed.Count(static image => image.IsDicom), listed.Length));
    }

    [Fact]
    public void Streams_shards_and_detectors_of_earlier_runs_keep_their_pictures()
    {
        folder.Save("set/a/IM1", CreateSlice().Encode());
        folder.Save("set/a/1.png", []);
        string set = Path.Combine(folder.Root, "set"), shard = Path.Combine(folder.Root, "set.tar");
        TarFile.CreateFromDirectory(set, shard, includeBaseDirectory: false);

        Assert.Equal(1, ImageListing.Open(set, new(1, 1, 1) { MaxPinnedFiles = 1 }, new(5))!.Groups.Single().Files);
        Assert.Single(ImageSet.Open(shard));
        Assert.Equal(["a/1.png"], new AnnotatedFolder(set, new(false)).Images);
    }

    // The high bits of one pixel hold an overlay, and an icon has a size and pixels of its own.
    private static TestDicom CreateSlice() => new(2, 2, 0x0FFE, 0, 0x8001, 2047)
    {
        [BitsStored] = 12,
        [Slope] = "2.5",
        [Intercept] = "-1024",
        [0x0088_0200] = new[] { new TestDicom(1, 1, 9) },
    };

    private static TestDicom CreateEnhanced()
    {
        return new(1, 1, 1, 2, 3) { [Frames] = "3", [0x5200_9230] = new[] { Describe(9, 1), Describe(-4, 10), Describe(0, 100) } };

        static TestDicom Describe(int z, int slope) => new()
        {
            [0x0020_9113] = new[] { new TestDicom { [Position] = $@"0\0\{z}" } },
            [0x0028_9145] = new[] { new TestDicom { [Slope] = $"{slope}" } },
        };
    }

    private static TestDicom CreatePlanes() =>
        new(1, 2) { [Photometric] = "RGB", [Samples] = 3, [Planar] = 1, [BitsAllocated] = 8, [Pixels] = new byte[] { 1, 2, 3, 4, 5, 6 } };

    private static byte[] CreateJpeg()
    {
        byte[] dark = TestImages.Encode(1, 2, static (_, _) => TestImages.Gray(40), jpeg: true);
        byte[] bright = TestImages.Encode(1, 2, static (_, _) => TestImages.Gray(200), jpeg: true);
        byte[][] fragments = [dark[..100], dark[100..], bright];
        return new TestDicom(1, 2) { [Frames] = "2", [BitsAllocated] = 8, [IsSigned] = 0, [Pixels] = fragments }.Encode(Jpeg);
    }

    private void SaveSlices(int patients)
    {
        for (int slice = 0; slice < 60; slice++)
        {
            var file = new TestDicom(1, 2, 20 * slice, 1200 - (20 * slice)) { [PatientId] = $"{slice % patients}" };
            folder.Save($"{slice / 30}/IM{slice}", file.Encode());
        }
    }
}
