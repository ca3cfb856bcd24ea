using System.Runtime.CompilerServices;
using System.Threading.Channels;
using Skein.Edge.Video;
using Skein.Preprocessing.Video;

namespace Skein.Edge;

/// <summary>
/// The frames of a clip or a camera. Each enumeration starts the <c>ffmpeg</c> on the PATH, version 4 or later, and ends it when the loop
/// is left or cancelled. Immutable and thread-safe.
/// </summary>
public sealed class VideoSource
{
    private readonly VideoInput input;
    private readonly VideoOptions options;

    private VideoSource(VideoInput input, VideoOptions? options)
    {
        this.input = input;
        this.options = options ?? new();
    }

    /// <summary>Describes a clip, of which no frame is dropped.</summary>
    /// <param name="path">A local file. It is never read as an option, a protocol or a playlist.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="ArgumentException">The path is empty or a URL.</exception>
    public static VideoSource FromFile(string path, VideoOptions? options = null) => new(new FileInput(path), options);

    /// <summary>Describes a live network stream. A slow reader gets its newest frame.</summary>
    /// <param name="url">
    /// An RTSP, HTTP, RTMP, SRT, TCP or UDP address. Messages show only its scheme, host and port, and it is on no command line.
    /// </param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="ArgumentException">The URL is invalid, or has another scheme.</exception>
    public static VideoSource FromCamera(string url, VideoOptions? options = null) => new(CameraInput.Parse(url), options);

    /// <summary>Describes a camera that is attached to this machine. A slow reader gets its newest frame.</summary>
    /// <param name="device">A path such as <c>/dev/video0</c> on Linux, and the camera's name on Windows and macOS.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="ArgumentException">The name is empty or a URL.</exception>
    public static VideoSource FromDevice(string device, VideoOptions? options = null)
    {
        ArgumentException.ThrowIfNullOrEmpty(device);
        return new(new DeviceInput(device), options);
    }

    /// <summary>Decodes frames in the background until the clip ends. To reconnect to a camera, call it again.</summary>
    /// <param name="cancellationToken">Ends ffmpeg at once, even while the reader is busy.</param>
    /// <exception cref="IOException">
    /// ffmpeg or the file is missing, or the camera is unreachable, refuses, stalls or ends its stream.
    /// </exception>
    /// <exception cref="InvalidDataException">
    /// The file is not a clip. If it is cut short or damaged, this is thrown after its last readable frame.
    /// </exception>
    public async IAsyncEnumerable<VideoFrame> ReadFramesAsync([EnumeratorCancellation] CancellationToken cancellationToken = default)
    {
        using var stop = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        using VideoDecoder decoder = await Task.Run(
            () => new VideoDecoder(input, options.FramesPerSecond, options.Timeout, stop.Token), cancellationToken).ConfigureAwait(false);
        BoundedChannelFullMode whenFull = input.IsLive ? BoundedChannelFullMode.DropOldest : BoundedChannelFullMode.Wait;
        var newest = Channel.CreateBounded<Offer>(new(1) { FullMode = whenFull }, dropped => decoder.Recycle(dropped.Frame));
        var ahead = new ResizeAhead();
        Task decoding = Task.Factory.StartNew(
            () => Decode(decoder, ahead, newest.Writer, stop.Token),
            CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
        try
        {
            long expected = 0;
            await foreach (Offer offer in newest.Reader.ReadAllAsync(cancellationToken).ConfigureAwait(false))
            {
                cancellationToken.ThrowIfCancellationRequested();
                var frame = new VideoFrame(offer.Frame, dropped: offer.Number - expected, ahead, offer.Resized);
                expected = offer.Number + 1;
                yield return frame;
                frame.Expire();
                decoder.Recycle(offer.Frame);
            }

            await decoding.ConfigureAwait(false);
        }
        finally
        {
            await stop.CancelAsync().ConfigureAwait(false);
            await decoding.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }
    }

    /// <summary>Returns the path, the device, or a URL's scheme, host and port. It is safe to log.</summary>
    public override string ToString() => input.Name;

    private void Decode(VideoDecoder decoder, ResizeAhead ahead, ChannelWriter<Offer> frames, CancellationToken stop)
    {
        try
        {
            for (long number = 0; decoder.Read() is { } frame; number++)
            {
                // A live frame may be dropped, which would waste the work.
                ResizedFrame? resized = input.IsLive ? null : ahead.Prepare(frame);
                frames.WriteAsync(new(number, frame, resized), stop).AsTask().Wait(stop);
            }

            if (decoder.Damage is { } damage) throw new InvalidDataException(damage);
        }
        catch (AggregateException) when (stop.IsCancellationRequested)
        {
            throw new OperationCanceledException(stop);
        }
        finally
        {
            frames.Complete();
        }
    }

    /// <summary>A frame, numbered among those that <see cref="VideoOptions.FramesPerSecond"/> keeps.</summary>
    private readonly record struct Offer(long Number, DecodedFrame Frame, ResizedFrame? Resized);
}
