using System.Formats.Tar;
using Skein.Data.Detection;
using Skein.Data.Images;
using Skein.Data.Images.Clips;
using Skein.Data.Images.Streamed;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;
using Skein.TestKit;

namespace Skein.Data.Tests.Images;

/// <summary>Runs up to data rules 5 skipped scans as bad images, and resume only with the same images.</summary>
public sealed class SkippedScanTests : IDisposable
{
    private const int Pictures = 20, Scans = 4;

    private readonly ScanFolder folder = new();

    public SkippedScanTests()
    {
        List<string> rows = ["path,label"];
        for (int at = 0; at < Pictures + Scans; at++)
        {
            bool isScan = at >= Pictures;
            string name = $"set/images/{at % 2}/{at}.{(isScan ? "dcm" : "png")}";
            byte[] picture = TestImages.Encode(2, 2, (_, _) => TestImages.Gray(at));
            folder.Save(name, isScan ? new TestDicom(2, 2, 0, 1, at, 100).Encode() : picture);
            folder.Save($"set/labels/{at % 2}/{at}.txt", [.. "0 0.5 0.5 0.5 0.5"u8]);
            rows.Add($"{name},{at % 2}");
        }

        File.WriteAllLines(PathOf("list.csv"), rows);
        TarFile.CreateFromDirectory(PathOf("set/images"), PathOf("set.tar"), includeBaseDirectory: false);
    }

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData("set/images")]
    [InlineData("set.tar")]
    [InlineData("list.csv")]
    public void A_classifier_skips_them(string data)
    {
        Assert.Equal(Pictures, Count(rules: 5));
        Assert.Equal(Pictures + Scans, Count(rules: 6));

        int Count(int rules)
        {
            var images = new PreparedImages(PathOf(data), Skipping(rules) with { Table = data == "list.csv" ? new(new(), "label") : null });
            return images.Training.Classes.Count + images.Validation.Classes.Count;
        }
    }

    [Theory]
    [InlineData(5, Pictures)]
    [InlineData(6, Pictures + Scans)]
    public void A_detector_skips_them(int rules, int expected)
    {
        var images = new PreparedDetection(PathOf("set"), Skipping(rules), initial: null);
        Assert.Equal(expected, images.Training.Length + images.Validation.Length);
    }

    [Theory]
    [InlineData("set/images")]
    [InlineData("set.tar")]
    public void A_streamed_set_stays_streamed_and_skips_them(string data)
    {
        StreamedImages images = StreamedImages.Open(PathOf(data), Skipping(5) with { Streamed = new(1, 1, 1) })!;
        Assert.Equal(Pictures, images.Training.Verify(skipsDamaged: true, []).Images.Count + images.Validation.Images.Count);
    }

    [Theory]
    [InlineData(6, 1)]
    [InlineData(7, 0)]
    public void Rules_6_skip_a_compressed_scan(int rules, int skipped)
    {
        byte[][] frames = [[1, 0, 0, 0, 64, .. new byte[59], 0xFD, 100]];
        var scan = new TestDicom(2, 2) { [TestDicom.BitsAllocated] = 8, [TestDicom.Pixels] = frames };
        folder.Save($"set/images/0/{Pictures}.dcm", scan.Encode(TestDicom.Implicit + ".5"));

        var classified = new PreparedImages(PathOf("set/images"), Skipping(rules));
        var detected = new PreparedDetection(PathOf("set"), Skipping(rules), initial: null);

        Assert.Equal(Pictures + Scans - skipped, classified.Training.Classes.Count + classified.Validation.Classes.Count);
        Assert.Equal(Pictures + Scans - skipped, detected.Training.Length + detected.Validation.Length);
    }

    [Fact]
    public void A_clip_and_its_thumbnail_hide_no_scans_without_an_extension()
    {
        folder.Save("study/cine.mp4", []);
        folder.Save("study/cine.jpg", []);
        folder.Save("study/IM1", new TestDicom(1, 1, 0).Encode());
        List<string> notes = [];

        Assert.Empty(ClipListing.List(PathOf("study"), new()));
        Assert.Single(ClipListing.List(PathOf("study"), new() { FramesPerSecond = 1, Notice = notes.Add }));
        Assert.Contains("left out 2 images", Assert.Single(notes));
    }

    [Fact]
    public void Rules_6_take_nothing_from_the_cache_about_a_scan_that_they_may_skip()
    {
        folder.Save("large.dcm", new TestDicom(1, 1, 0).Encode());
        var scan = new ImageEntry(PathOf("large.dcm"), label: null);
        var size = new VolumeSize(Voxels: 1 << 24, VoxelBytes: 2);
        Assert.True(new VolumeCache(size, scan).IsUsed);

        ReleasedCodecSkipping.Mark([scan], Skipping(6));

        Assert.False(new VolumeCache(size, scan).IsUsed);
    }

    private static ImageTask Skipping(int rules) => new() { Rules = new(rules), SkipBadImages = true };

    private string PathOf(string name) => Path.Combine(folder.Root, name);
}
