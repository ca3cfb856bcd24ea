using Skein.Edge;
using Skein.Edge.Inputs;

namespace Skein.Cli.Tests.Video;

[Trait("Tier", "Full")]
public sealed class ClipReadingTests : IDisposable
{
    private readonly TestClips clips = new();

    public void Dispose() => clips.Dispose();

    [Fact]
    public async Task A_lossless_clip_gives_its_pixels_and_times_whatever_its_name()
    {
        const int FrameBytes = 7 * 5 * 3;
        var pixels = new byte[400 * FrameBytes];
        new Random(0).NextBytes(pixels);

        // The container between ffmpeg and Skein abbreviates this start of a small frame.
        "\0\0\u0001"u8.CopyTo(pixels.AsSpan(FrameBytes));
        await File.WriteAllBytesAsync(clips.PathOf("raw"), pixels);
        string name = OperatingSystem.IsWindows() ? "-i 'ü' %d.mov" : "-i concat:a|'ü' %d?.mov";
        string clip = clips.Make(name, "-f rawvideo -pix_fmt rgb24 -s 7x5 -r 30000/1001 -i raw -c:v png");
        List<byte> read = [];
        VideoFrame? last = null;

        await foreach (VideoFrame frame in VideoSource.FromFile(clip).ReadFramesAsync())
        {
            Assert.Equal((read.Count / FrameBytes, 0L, 5, 7), ((int)frame.Index, frame.Dropped, frame.Height, frame.Width));
            Assert.Equal(frame.Index * 1001 / 30000.0, frame.Time.TotalSeconds, 2e-6);
            read.AddRange(frame.Pixels.Span);
            last = frame;
        }

        Assert.Equal(pixels, read.ToArray());
        Assert.Throws<InvalidOperationException>(() => last!.Pixels);
    }

    [Fact]
    public async Task A_lower_rate_takes_evenly_spaced_frames_despite_rounded_times()
    {
        var source = VideoSource.FromFile(clips.Make("a.mkv", "-f lavfi -i testsrc=s=32x32:r=30:d=1"), new() { FramesPerSecond = 6 });

        VideoFrame[] frames = await source.ReadFramesAsync().ToArrayAsync();

        Assert.Equal([0, 5, 10, 15, 20, 25], frames.Select(static frame => frame.Index));
        Assert.All(frames, static frame => Assert.Equal(0, frame.Dropped));
    }

    [Theory]
    [InlineData("a.mp4", "-pix_fmt yuv420p10le", 3)]
    [InlineData("a.ts", "-pix_fmt yuv420p", 1000)]
    [InlineData("a.mkv", "-vf setpts=N*N*3+7 -vsync passthrough", 0.04)]
    [InlineData("b.mkv", "-vf setpts=floor(N/2)*2 -vsync passthrough -c:v ffv1", 2)]
    [InlineData("a.gif", "-s 33x17", 1e-9)]
    public async Task Selected_frames_keep_their_numbers_times_and_pixels(string name, string arguments, double rate)
    {
        string clip = clips.Make(name, $"-f lavfi -i testsrc=s=64x48:r=10:d=2 {arguments}");
        if (name == "a.mp4") TestClips.Rotate(clip);
        var all = await ReadAsync(null);

        Assert.Equal(all.DistinctBy(frame => Math.Floor((frame.Seconds - all[0].Seconds + 1e-3) * rate)), await ReadAsync(rate));

        ValueTask<(long Index, double Seconds, string Pixels)[]> ReadAsync(double? framesPerSecond) =>
            VideoSource.FromFile(clip, new() { FramesPerSecond = framesPerSecond }).ReadFramesAsync()
                .Select(static frame => (frame.Index, frame.Time.TotalSeconds, Convert.ToBase64String(frame.Pixels.Span))).ToArrayAsync();
    }

    [Fact]
    public async Task Resizing_ahead_gives_each_model_its_own_input()
    {
        await foreach (VideoFrame frame in VideoSource.FromFile(clips.Make("a.mp4")).ReadFramesAsync())
        {
            PixelInput input = frame.Index < 10 ? new(16, 24, 3) : new(24, 16, 1);

            Assert.Equal(input.Fit(frame.Pixels.Span, 48, 64), frame.ConvertFor(input)["image"].As<byte>());
        }
    }

    [Fact]
    public async Task Frames_keep_the_first_size_when_the_resolution_changes()
    {
        string clip = clips.Make("a.h264");
        await File.AppendAllBytesAsync(clip, await File.ReadAllBytesAsync(clips.Make("b.h264", $"{TestClips.Pattern} -s 96x32")));

        VideoFrame[] frames = await VideoSource.FromFile(clip).ReadFramesAsync().ToArrayAsync();

        Assert.Equal(Enumerable.Repeat((48, 64), 40), frames.Select(static frame => (frame.Height, frame.Width)));
        frames = await VideoSource.FromFile(clip, new() { FramesPerSecond = 1 }).ReadFramesAsync().ToArrayAsync();
        Assert.Equal([(0, 64), (10, 64), (20, 64), (30, 64)], frames.Select(static frame => (frame.Index, frame.Width)));
    }

    [Theory]
    [InlineData("a.mp4", "", false)]
    [InlineData("a.mp4", " -movflags faststart", true)]
    [InlineData("a.mkv", "", true)]
    [InlineData("a.ts", "", true)]
    [InlineData("a.avi", "", true)]
    public async Task A_cut_file_is_reported_after_its_readable_frames(string name, string arguments, bool hasFrames)
    {
        string clip = clips.Make(name, $"{TestClips.Pattern} -g 1{arguments}");
        TestClips.Cut(clip);
        int frames = 0;

        InvalidDataException error = await Assert.ThrowsAsync<InvalidDataException>(
            async () => await VideoSource.FromFile(clip).ReadFramesAsync().CountAsync(_ => ++frames > 0));

        Assert.Contains("cut short", error.Message);
        Assert.Equal(hasFrames, frames > 0);
    }

    [Theory]
    [InlineData("a.avi", "-c:v rawvideo", 1.0)]
    [InlineData("b.avi", "-c:v rawvideo", 0.8)]
    [InlineData("a.wmv", "-g 1 -q 1", 1.0)]
    public async Task Zeros_in_place_of_recorded_frames_are_damage(string name, string codec, double until)
    {
        string clip = clips.Make(name, $"{TestClips.Pattern} {codec}");
        TestClips.Erase(clip, 0.6, until);
        int frames = 0;

        InvalidDataException error = await Assert.ThrowsAsync<InvalidDataException>(
            async () => await VideoSource.FromFile(clip).ReadFramesAsync().CountAsync(_ => ++frames > 0));

        Assert.Contains("cut short", error.Message);
        Assert.InRange(frames, 10, 19);
    }

    [Theory]
    [InlineData("uneven.avi", "-vf setpts=N*N -vsync passthrough", 20)]
    [InlineData("trimmed.avi", "-ss 1", 10)]
    [InlineData("piped.avi", "-seekable 0", 20)]
    [InlineData("sound.avi", "-c:a pcm_s16le", 20)]
    [InlineData("sound.wmv", "-c:a wmav2", 20)]
    public async Task An_intact_clip_is_read_whatever_its_timing_and_trailing_zeros(string name, string arguments, int frames)
    {
        string longerAudio = name.StartsWith("sound", StringComparison.Ordinal) ? "-f lavfi -i sine=d=5 " : "";
        string clip = clips.Make(name, $"{longerAudio}{TestClips.Pattern} {arguments}");
        await File.AppendAllBytesAsync(clip, new byte[5000]);

        Assert.Equal(frames, await VideoSource.FromFile(clip).ReadFramesAsync().CountAsync());
    }

    [Theory]
    [InlineData("ffconcat version 1.0\nfile other.ts\n")]
    [InlineData("#EXTM3U\n#EXT-X-TARGETDURATION:2\n#EXTINF:2,\nother.ts\n#EXT-X-ENDLIST\n")]
    public async Task A_playlist_that_is_named_like_a_clip_opens_no_other_file(string playlist)
    {
        clips.Make("other.ts");
        await File.WriteAllTextAsync(clips.PathOf("a.mp4"), playlist);
        var source = VideoSource.FromFile(clips.PathOf("a.mp4"));

        await Assert.ThrowsAsync<InvalidDataException>(async () => await source.ReadFramesAsync().FirstAsync());
    }
}
