using System.Globalization;
using Skein.Core.Notices;
using Skein.Data;
using Skein.Data.Detection;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Data.Tests;
using Skein.Preprocessing.Video;

namespace Skein.Cli.Tests.Video;

/// <summary>A detector of bright pixels, and a classifier whose probability is a checksum of its input.</summary>
[Trait("Tier", "Full")]
public sealed class ClipPredictionTests : IDisposable
{
    private const int Side = 32;

    // Five frames of 128×64 wide pixels at uneven times. All but the second have a white rectangle.
    private const string Uneven = "-f lavfi -i color=black:s=128x64:r=10:d=0.5 -enc_time_base 1:1000 -vsync passthrough -bf 0 -vf "
        + "drawbox=64:8:32:24:white:fill:enable='n-1',setsar=2,settb=1/1000,setpts=N*N*37";

    private static readonly double[] UnevenTimes = [0, 0.037, 0.148, 0.333, 0.592];

    private readonly TestClips clips = new();
    private readonly List<Notice> notices = [];
    private readonly DetectionPredictor detector = CreateDetector(keepsProportions: true);

    private readonly ImagePredictor classifier = new(
        new(Side, Side, 1), new("label") { Labels = ["a", "b"] }, static pixels => [.. pixels.Chunk(Side * Side).SelectMany(Checksum)]);

    private PredictionOptions Options => new() { Workers = 2, NoticeRaised = notices.Add };

    public void Dispose()
    {
        detector.Dispose();
        classifier.Dispose();
        clips.Dispose();
    }

    [Fact]
    public void A_rotated_clip_with_a_variable_rate_gives_upright_boxes_at_their_times()
    {
        string clip = clips.Make("a.mp4", Uneven);
        TestClips.Rotate(clip);

        string[][] rows = Predict(detector, clip, Options);

        Assert.Equal("path,frame,seconds,label,score,x,y,width,height", string.Join(',', rows[0]));
        Assert.Equal(["0 0", "2 0.148", "3 0.333", "4 0.592"], rows[1..].Select(static row => $"{row[1]} {row[2]}"));
        Assert.All(rows[1..], static row => Assert.Equal(["32", "64", "24", "32"], row[5..]));
        Assert.Contains("1 of 5 frames", Assert.Single(notices).Text);
    }

    [Fact]
    public void A_portrait_clip_fills_a_landscape_input_with_swapped_sides()
    {
        string clip = clips.Make("a.mp4", Uneven);
        TestClips.Rotate(clip);
        using DetectionPredictor wide = CreateDetector(keepsProportions: true, width: 2 * Side);

        Assert.Equal(["32", "64", "24", "32"], Predict(wide, clip, Options)[1][5..]);
        Assert.DoesNotContain(notices, static notice => notice.Code == "image-geometry");
    }

    [Fact]
    public void A_drawn_clip_has_the_boxes_and_keeps_the_times_and_the_pixel_aspect()
    {
        string drawn = clips.PathOf("new/drawn.mp4");

        Assert.Equal(5, detector.Predict(clips.Make("a.mp4", Uneven), drawn, Options));

        List<DecodedFrame> frames = Decode(drawn);
        Assert.Equal(UnevenTimes, frames.Select(static frame => frame.Time.TotalSeconds));
        Assert.Equal(new FrameFormat(64, 128, 2), frames[0].Format);
        const int GreenBelowBox = (((32 * 128) + 80) * 3) + 1;
        Assert.Equal([true, false, true, true, true], frames.Select(static frame => frame.Pixels[GreenBelowBox] > 100));
    }

    [Fact]
    public void A_classifier_captions_a_single_frame_of_odd_size()
    {
        string clip = clips.Make("a.mov", "-f lavfi -i color=black -s 65x49 -frames:v 1 -c:v png");

        classifier.Predict(clip, clips.PathOf("drawn.mp4"));

        DecodedFrame frame = Assert.Single(Decode(clips.PathOf("drawn.mp4")));
        Assert.Equal((50, 66), (frame.Format.Height, frame.Format.Width));
        Assert.InRange(frame.Pixels.Take(3).Max(), 128, 255);
    }

    [Fact]
    public void Frames_get_the_predictions_of_the_same_frames_as_images()
    {
        string clip = clips.Make("a.mp4", "-f lavfi -i testsrc=s=64x48:r=50:d=3 -pix_fmt yuv420p");
        clips.Make("frames/%d.png", "-i a.mp4");

        string[][] rows = Predict(classifier, clip, Options);

        string[][] images = Predict(classifier, clips.PathOf("frames"), Options);
        Assert.Equal(images.Select(static row => row[1..]), rows.Select(static row => row[3..]));
        Assert.Equal([rows[0], rows[1], rows[101]], Predict(classifier, clip, Options with { FramesPerSecond = 0.5 }));
    }

    [Fact]
    public void A_detector_that_stretches_warns_of_images_clips_and_drawings_of_another_shape()
    {
        using DetectionPredictor stretching = CreateDetector(keepsProportions: false);
        string clip = clips.Make("a.mp4", Uneven);
        string image = clips.Make("a.png", "-i a.mp4 -frames:v 1");

        Assert.Equal(["64", "8", "32", "24"], Predict(detector, image, Options)[1][3..]);
        Assert.Empty(notices);
        Assert.Equal(["64", "8", "32", "24"], Predict(stretching, image, Options)[1][3..]);
        Assert.Equal(["64", "8", "32", "24"], Predict(stretching, clip, Options)[1][5..]);
        stretching.Predict(clip, clips.PathOf("drawn.mp4"), Options);

        Assert.Equal(3, notices.Count(static notice => notice.Kind == NoticeCode.ImageGeometry));
    }

    [Theory]
    [InlineData(1, null, 20, "1 image")]
    [InlineData(3, null, 3, "1 clip")]
    [InlineData(3, 1.0, 2, "3 images")]
    public void Of_clips_and_images_in_one_folder_the_unread_kind_is_named(int images, double? rate, int rows, string unread)
    {
        clips.Make("all/a.mp4");
        clips.Make("all/%d.png", $"-i all/a.mp4 -frames:v {images}");

        Assert.Equal(rows, classifier.Predict(clips.PathOf("all"), clips.PathOf("out.csv"), Options with { FramesPerSecond = rate }));

        Assert.Contains(notices, notice => notice.Kind == NoticeCode.UnusedFile && notice.Text.Contains(unread, StringComparison.Ordinal));
    }

    [Fact]
    public void Ranks_divide_a_folder_of_clips()
    {
        File.Copy(clips.Make("all/2.mp4"), clips.PathOf("all/10.MP4"));
        string parts = clips.PathOf("parts.csv");

        ThreadGroup.Run(3, group => classifier.PredictParts(clips.PathOf("all"), parts, new() { Group = group }));

        IEnumerable<string[]> rows = Directory.GetFiles(parts, "*.csv").Order().SelectMany(static part => Read(part).Skip(1));
        Assert.Equal(
            Enumerable.Range(0, 40).Select(static row => (row < 20 ? "2.mp4" : "10.MP4", row % 20)),
            rows.Select(static row => (Path.GetFileName(row[0]), int.Parse(row[1], CultureInfo.InvariantCulture))));
    }

    [Theory]
    [InlineData("out.csv")]
    [InlineData("out.mp4")]
    public void A_cut_clip_changes_no_file_unless_its_damage_is_skipped(string name)
    {
        string clip = clips.Make("a.mkv", $"{TestClips.Pattern} -g 1");
        string output = clips.PathOf(name);
        TestClips.Cut(clip);
        File.WriteAllText(output, "earlier");

        Assert.Throws<InvalidDataException>(() => classifier.Predict(clip, output));
        Assert.Equal("earlier", File.ReadAllText(output));
        Assert.Equal(2, Directory.GetFiles(clips.PathOf("")).Length);

        Assert.InRange(classifier.Predict(clip, output, Options with { Table = new() { SkipBadRows = true } }), 10, 15);
        Assert.Contains(notices, static notice => notice.Kind == NoticeCode.BadRows);
    }

    [Fact]
    public void A_clip_on_which_ffmpeg_gives_up_does_not_end_its_folder()
    {
        const string Arguments = "-f lavfi -i testsrc=s=32x32:r=10:d=2 -c:v mjpeg -movflags faststart";
        clips.Make("all/a.mov", Arguments);
        TestClips.Erase(clips.Make("all/b.mov", Arguments), 0.2);
        string output = clips.PathOf("out.csv");

        Assert.Throws<InvalidDataException>(() => classifier.Predict(clips.PathOf("all"), output));
        classifier.Predict(clips.PathOf("all"), output, Options with { Table = new() { SkipBadRows = true } });

        Assert.Equal(20, File.ReadLines(output).Count(static line => line.Contains("a.mov", StringComparison.Ordinal)));
        Assert.Contains("b.mov", Assert.Single(notices, static notice => notice.Kind == NoticeCode.BadRows).Text);
    }

    [Fact]
    public void Unsuitable_options_outputs_and_uses_are_refused()
    {
        string clip = clips.Make("a.mp4");
        string image = clips.PathOf("a.png");

        Assert.Throws<ArgumentException>(() => detector.Predict(clip, clip));
        Assert.Throws<ArgumentException>(() => detector.Predict(clip, clips.PathOf("b.avi")));
        Assert.Throws<ArgumentException>(() => detector.Predict(image, clips.PathOf("b.mp4")));
        Assert.Throws<ArgumentException>(() => classifier.Predict(clip, clips.PathOf("b.mp4"), new() { Explain = true }));
        Assert.Throws<ArgumentException>(() => Predict(detector, image, new() { FramesPerSecond = 1 }));
        Assert.StartsWith(
            "FramesPerSecond", Assert.Throws<ArgumentException>(() => Predict(detector, clip, new() { FramesPerSecond = 0 })).Message);
        Assert.Contains(ClipNames.Advice, Assert.Throws<InvalidDataException>(() => detector.Score(clip)).Message);
        Assert.Contains(ClipNames.Advice, Assert.Throws<InvalidDataException>(() => Table.Open(clip)).Message);
        Assert.Contains(ClipNames.Advice, Assert.Throws<FileNotFoundException>(() => Table.Open(clips.PathOf(""))).Message);
    }

    private static DetectionPredictor CreateDetector(bool keepsProportions, int width = Side) => new(
        new(new(new(Side, width, 3) { KeepsProportions = keepsProportions }, [], []), ["spot"], []),
        static (pixels, shape, _, _) => [.. pixels.Chunk(shape.Length).Select(image => FindSpot(image, shape.Height, shape.Width))]);

    private static Box[] FindSpot(byte[] pixels, int height, int width)
    {
        int first = Array.FindIndex(pixels, static shade => shade > 128) / 3;
        int last = Array.FindLastIndex(pixels, static shade => shade > 128) / 3;
        float across = 1f / width, down = 1f / height;
        if (last == 0) return [];
        return [new("spot", first % width * across, first / width * down, ((last % width) + 1) * across, ((last / width) + 1) * down)];
    }

    private static float[] Checksum(byte[] pixels)
    {
        float value = pixels.Aggregate(0, static (sum, shade) => ((sum * 31) + shade) % 65521) / 65521f;
        return [1 - value, value];
    }

    private static List<DecodedFrame> Decode(string clip)
    {
        using var decoder = new VideoDecoder(new FileInput(clip), null, TestClips.Timeout, CancellationToken.None);
        List<DecodedFrame> frames = [];
        while (decoder.Read() is { } frame) frames.Add(frame);
        Assert.Null(decoder.Damage);
        return frames;
    }

    private static string[][] Read(string file) => [.. File.ReadLines(file).Select(static line => line.Split(','))];

    private string[][] Predict(Predictor predictor, string data, PredictionOptions options)
    {
        predictor.Predict(data, clips.PathOf("out.csv"), options);
        return Read(clips.PathOf("out.csv"));
    }
}
