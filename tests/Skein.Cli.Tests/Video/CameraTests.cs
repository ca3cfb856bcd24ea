using Skein.Edge;
using Skein.Preprocessing.Video;

namespace Skein.Cli.Tests.Video;

[Trait("Tier", "Full")]
public sealed class CameraTests : IDisposable
{
    // More than ffmpeg reads before it gives the first frame.
    private const int Probed = 300;

    private readonly TestClips clips = new();

    public void Dispose() => clips.Dispose();

    [Fact]
    public async Task A_slow_reader_gets_the_newest_frame_and_counts_the_others()
    {
        using var camera = new LoopbackCamera("http", clips);
        await using IAsyncEnumerator<VideoFrame> frames = await WatchAsync(camera, CancellationToken.None);
        List<VideoFrame> seen = [frames.Current];

        // These are far more than a pipe holds.
        await camera.SendAsync(500);
        camera.EndStream();
        await camera.WaitForHangUpAsync();
        seen.AddRange(await ReadUntilLostAsync(frames));

        Assert.InRange(seen[1].Dropped, 300, Probed + 500);
        Assert.Equal(Probed + 499, seen[^1].Index);
        Assert.Equal(Probed + 500, seen.Sum(static frame => 1 + frame.Dropped));
    }

    [Theory]
    [InlineData("rtsp", true)]
    [InlineData("http", false)]
    public async Task Cancelling_or_leaving_the_loop_ends_the_decoder(string scheme, bool cancels)
    {
        using var camera = new LoopbackCamera(scheme, clips);
        using var stop = new CancellationTokenSource();
        await using IAsyncEnumerator<VideoFrame> frames = await WatchAsync(camera, stop.Token);
        Assert.Equal(64 * 48 * 3, frames.Current.Pixels.Length);

        if (cancels) await stop.CancelAsync();
        else await frames.DisposeAsync();

        await camera.WaitForHangUpAsync();
        if (cancels) await Assert.ThrowsAnyAsync<OperationCanceledException>(() => frames.MoveNextAsync().AsTask());
    }

    [Theory]
    [InlineData("rtsp")]
    [InlineData("http")]
    public async Task A_password_is_in_no_error_and_no_argument(string scheme)
    {
        using var camera = new LoopbackCamera(scheme, clips);
        string url = camera.UrlWith("tigerwrong");
        var source = VideoSource.FromCamera(url);
        _ = camera.AcceptAsync();

        Exception refused = await Assert.ThrowsAsync<IOException>(async () => await source.ReadFramesAsync().CountAsync());
        Exception invalid = Assert.Throws<ArgumentException>(() => VideoSource.FromCamera(camera.UrlWith("12/tiger")));
        Exception misplaced = Assert.Throws<ArgumentException>(() => VideoSource.FromFile(url));
        string[] arguments = CameraInput.Parse(url).Prepare(CancellationToken.None).Arguments;

        Assert.Contains("401", refused.Message);
        Assert.DoesNotContain("tiger", $"{source} {refused} {invalid} {misplaced} {string.Concat(arguments)}");
    }

    [Theory]
    [InlineData("rtsp")]
    [InlineData("http")]
    public async Task A_reset_connection_is_no_normal_end(string scheme)
    {
        using var camera = new LoopbackCamera(scheme, clips);
        await using IAsyncEnumerator<VideoFrame> frames = await WatchAsync(camera, CancellationToken.None);

        camera.Reset();

        await ReadUntilLostAsync(frames);
    }

    [Fact]
    public async Task A_silent_camera_times_out()
    {
        using var camera = new LoopbackCamera("http", clips);
        var source = VideoSource.FromCamera(camera.UrlWith("x"), new() { Timeout = TimeSpan.FromMilliseconds(200) });

        IOException error = await Assert.ThrowsAsync<IOException>(async () => await source.ReadFramesAsync().CountAsync());

        Assert.IsType<TimeoutException>(error.InnerException);
    }

    private static async Task<List<VideoFrame>> ReadUntilLostAsync(IAsyncEnumerator<VideoFrame> frames)
    {
        List<VideoFrame> seen = [];
        IOException error = await Assert.ThrowsAsync<IOException>(async () =>
        {
            while (await frames.MoveNextAsync()) seen.Add(frames.Current);
        });
        Assert.IsNotType<TimeoutException>(error.InnerException);
        return seen;
    }

    // Its timeout is longer than the camera's, so it never ends the decoder.
    private static async Task<IAsyncEnumerator<VideoFrame>> WatchAsync(LoopbackCamera camera, CancellationToken stop)
    {
        var source = VideoSource.FromCamera(camera.UrlWith(LoopbackCamera.Password), new() { Timeout = 2 * TestClips.Timeout });
        IAsyncEnumerator<VideoFrame> frames = source.ReadFramesAsync(stop).GetAsyncEnumerator(stop);
        Task<bool> first = frames.MoveNextAsync().AsTask();
        await await Task.WhenAny(camera.AcceptAsync(), first);
        await camera.SendAsync(Probed);
        Assert.True(await first);
        return frames;
    }
}
