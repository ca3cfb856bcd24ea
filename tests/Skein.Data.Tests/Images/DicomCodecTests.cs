using System.IO.Compression;
using Skein.TestKit;
using static Skein.Data.Tests.Images.ScanFolder;
using static Skein.TestKit.TestDicom;

namespace Skein.Data.Tests.Images;

/// <summary>Reads the files that <c>codecs_fixture.py</c> has compressed with DCMTK, GDCM and OpenJPEG.</summary>
public sealed class DicomCodecTests
{
    private const string Rle = Implicit + ".5", Lossless = Implicit + ".4.57", Jpeg2000 = Implicit + ".4.90";
    private const int Height = 33, Width = 35;

    private static readonly Dictionary<string, byte[]> Files = ReadFixture();

    public static MatrixTheoryData<string, string> ImagesAndCodecs =>
        new(["gray", "signed", "inverted", "bytes", "rgb", "rgb16", "ybr", "frames"], ["rle", "jpeg", "j2k"]);

    [Theory]
    [Trait("Kind", "Numeric")]
    [MemberData(nameof(ImagesAndCodecs))]
    [InlineData("frames", "rle-offsets rle-fragments jpeg-offsets jpeg-fragments j2k-offsets j2k-fragments")]
    [InlineData("gray", "jpeg-predictor2 jpeg-predictor3 jpeg-predictor4 jpeg-predictor5 jpeg-predictor6 jpeg-predictor7")]
    [InlineData("gray", "j2k-tiles j2k-boxes j2k-override")]
    [InlineData("signed", "rle-gdcm jpeg-gdcm j2k-unsigned")]
    [InlineData("rgb", "j2k-rct")]
    public void Lossless_files_equal_their_originals(string image, string variants) =>
        Assert.All(variants.Split(' '), variant => Assert.Equal(ReadValues(Files[image]), ReadValues(Files[$"{image}.{variant}"])));

    [Theory]
    [InlineData("gray", "jpeg-shifted", 3)]
    [InlineData("rgb", "j2k-ict", 2)]
    [InlineData("inverted", "j2k-lossy", 40)]
    public void Lossy_files_stay_near_their_originals_and_do_not_wrap(string image, string variant, int tolerance) => Assert.Equal(
        ReadValues(Files[image]), ReadValues(Files[$"{image}.{variant}"]), (original, read) => Math.Abs(original - read) <= tolerance);

    [Fact]
    public void Lossless_jpeg_may_restart_and_have_a_scan_for_each_color()
    {
        // The only code, 0, precedes a difference of three bits, so each hexadecimal digit is a sample: 0 to 3 mean -7 to -4.
        string head = "FFD8 FFC3 0011 08 0002 0002 03 011100 021100 031100 FFC4 0014 00 01" + new string('0', 30) + "03 FFDD 0004 0002";
        string redAndGreen = "FFDA 0008 01 0100 020000 45 FFD0 67 FFDA 0008 01 0200 020000 01 FFD0 23";
        string blue = "FFDA 0008 01 0300 020000 70 FFD0 07";

        Assert.Equal([132, 121, 135, 137, 115, 128, 134, 123, 121, 141, 119, 128], ReadValues(Encode(head + redAndGreen + blue)));
        Assert.Contains("ends too early", Refuse(Encode(head + redAndGreen)));
        Assert.Contains("restart", Refuse(Encode(head + redAndGreen + blue.Replace("FFD0", "FFD1"))));

        static byte[] Encode(string digits)
        {
            byte[][] frames = [Convert.FromHexString(digits.Replace(" ", "") + "FFD9")];
            var file = new TestDicom(2, 2) { [Photometric] = "RGB", [Samples] = 3, [BitsAllocated] = 8, [IsSigned] = 0, [Pixels] = frames };
            return file.Encode(Lossless);
        }
    }

    [Theory]
    [InlineData("gray.rle", Rle, "RLE")]
    [InlineData("gray.jpeg", Lossless, "lossless JPEG")]
    [InlineData("gray.j2k", Jpeg2000, "JPEG 2000")]
    [InlineData("gray.j2k-override", Jpeg2000, "JPEG 2000")]
    [Trait("Tier", "Full")]
    public void Cut_zeroed_missing_and_mismatched_frames_are_named(string name, string syntax, string codec)
    {
        byte[] frame = CutFrame(name);
        for (int length = 8; length < frame.Length - 8; length += 7)
        {
            Assert.Contains($"{codec} frame 2 is damaged", RefuseFrames(frame, frame[..length]));
            Assert.Contains($"{codec} frame 2 is damaged", RefuseFrames(frame, [.. frame[..length], 0xFF, 0xD9]));
        }

        Assert.Contains("frame 1 is damaged", RefuseFrames([.. frame[..^110], .. new byte[100], .. frame[^10..]], frame));
        Assert.Contains("1 of the 2", RefuseFrames(frame));
        Assert.Contains("than the 2", RefuseFrames(frame, frame, frame));
        Assert.Contains("frame 1 is damaged", Refuse(new TestDicom(Height - 1, Width) { [Pixels] = new[] { frame } }.Encode(syntax)));
        Assert.Contains("frame 1 is damaged", Refuse(new TestDicom(2000, 2000) { [Pixels] = new[] { frame } }.Encode(syntax)));

        string RefuseFrames(params byte[][] frames) =>
            Refuse(new TestDicom(Height, Width) { [Frames] = "2", [Pixels] = frames }.Encode(syntax));
    }

    [Theory]
    [InlineData(8, "00010000", "65536×33×1…35×33×1")]
    [InlineData(51, "FFFF", "65535 quality layers")]
    [InlineData(300, "FFA0", "contains a marker")]
    public void A_jpeg_2000_frame_is_checked_before_it_is_decoded(int offset, string digits, string message)
    {
        byte[] frame = CutFrame("gray.j2k");
        Convert.FromHexString(digits).CopyTo(frame, offset);
        MessageAssert.Names(message, Refuse(new TestDicom(Height, Width) { [Pixels] = new[] { frame } }.Encode(Jpeg2000)));
    }

    [Theory]
    [InlineData("gray.j2k-bypass", "bypass")]
    [InlineData("rgb.j2k-ambiguous", "color transform")]
    public void An_unsupported_feature_is_refused_with_its_converter(string name, string feature) =>
        MessageAssert.Names($"JPEG 2000 frame 1…{feature}…gdcmconv --raw", Refuse(Files[name]));

    [Fact]
    [Trait("Tier", "Full")]
    public void Mutants_are_read_or_refused_in_little_memory()
    {
        string[] names = ["rgb16.rle", "frames.rle-fragments", "rgb.jpeg", "frames.jpeg", "signed.j2k", "gray.j2k-tiles", "rgb.j2k-ict"];
        Fuzz.Run(Array.ConvertAll(names, static name => Files[name]), 2000, DecodeLastSlice);
    }

    // The last item of a file, without its own header and the end of the sequence.
    private static byte[] CutFrame(string name)
    {
        ReadOnlySpan<byte> item = [0xFE, 0xFF, 0x00, 0xE0];
        return Files[name][(Files[name].AsSpan().LastIndexOf(item) + 8)..^8];
    }

    private static Dictionary<string, byte[]> ReadFixture()
    {
        using ZipArchive archive = ZipFile.OpenRead(Repository.PathOf("tests/Skein.Data.Tests/Images/codecs.zip"));
        Dictionary<string, byte[]> files = [];
        foreach (ZipArchiveEntry entry in archive.Entries)
        {
            using var reader = new BinaryReader(entry.Open());
            files[Path.GetFileNameWithoutExtension(entry.Name)] = reader.ReadBytes((int)entry.Length);
        }

        return files;
    }
}
