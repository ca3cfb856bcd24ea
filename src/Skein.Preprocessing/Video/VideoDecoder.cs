using System.Collections.Concurrent;
using System.Diagnostics;
using System.Diagnostics.CodeAnalysis;
using System.Text;
using Skein.Core.Platform;
using Skein.Preprocessing.Images;

namespace Skein.Preprocessing.Video;

/// <summary>
/// Reads the frames of a file or camera through ffmpeg, which rotates them and scales them to the size of the first. They are resized for
/// a model only afterwards, because ffmpeg's filters give other pixels than training saw. Only <see cref="Recycle"/> is thread-safe.
/// </summary>
internal sealed class VideoDecoder : IDisposable
{
    // The capital V leaves out cover pictures.
    private const string VideoStream = "0:V:0";

    private static readonly string[] OutputArguments =
    [
        "-map_metadata", "-1", "-map_chapters", "-1", "-c:v", "rawvideo", "-pix_fmt", "rgb24", "-threads", "1",
        // The default rounds timestamps to a guessed frame rate.
        "-enc_time_base", "1:1000000",
        // An index would grow for as long as a camera runs.
        "-f", "nut", "-write_index", "0", "-avioflags", "direct", "-flush_packets", "1", "pipe:1",
    ];

    private readonly VideoInput input;
    private readonly FrameSelection? selection;
    private readonly TimeSpan timeout;
    private readonly CancellationToken cancellationToken;
    private readonly ConcurrentQueue<byte[]> buffers = [];
    private readonly Stopwatch clock = new();
    private FfmpegProcess ffmpeg;
    private NutReader reader;
    private string? cut;
    private long count;

    /// <param name="input">The source.</param>
    /// <param name="framesPerSecond">Keeps only the first frame of each such part of a second; null keeps all.</param>
    /// <param name="timeout">The longest wait for a frame.</param>
    /// <param name="cancellationToken">Kills ffmpeg at once.</param>
    /// <exception cref="IOException">ffmpeg or the file is missing.</exception>
    public VideoDecoder(VideoInput input, double? framesPerSecond, TimeSpan timeout, CancellationToken cancellationToken)
    {
        this.input = input;
        selection = framesPerSecond is { } rate ? new(rate) : null;
        this.timeout = timeout;
        this.cancellationToken = cancellationToken;
        cut = input.FindCut();
        Start(FfmpegBuild.RateMode);
    }

    /// <summary>
    /// Describes the damage that ffmpeg has passed over in a file so far, or is null. A live source has none, since joining a stream
    /// between two key frames already causes errors.
    /// </summary>
    public string? Damage => !input.IsLive && (cut ?? ffmpeg.FirstError) is { } error
        ? $"{input.Name} is cut short or damaged ({input.Explain(error)})"
        : null;

    /// <summary>Returns the next frame; null at the end of a file, when <see cref="Damage"/> is final.</summary>
    /// <exception cref="InvalidDataException">The file has no readable frame.</exception>
    /// <exception cref="IOException">The source is unreachable, has stalled or is lost, or ffmpeg has died.</exception>
    public DecodedFrame? Read()
    {
        while (ReadNext() is { } frame)
        {
            if (!input.IsLive || selection is null || selection.Admit(frame.Time)) return frame;
            Recycle(frame);
        }

        // Asking for the version first would delay every clip by one start of ffmpeg.
        string? failure = ffmpeg.Finish();
        if (failure?.StartsWith("Unrecognized option 'fps_mode'", StringComparison.Ordinal) == true)
        {
            FfmpegProcess refused = ffmpeg;
            Start(FfmpegBuild.OldRateMode);
            refused.Dispose();
            return Read();
        }

        CheckEnd(failure);
        cut ??= input.FindShortfall();
        return null;
    }

    /// <summary>Lets a later frame overwrite this one's pixels.</summary>
    public void Recycle(DecodedFrame frame) => buffers.Enqueue(frame.Pixels);

    public void Dispose() => ffmpeg.Dispose();

    [MemberNotNull(nameof(ffmpeg), nameof(reader))]
    private void Start(string rateMode)
    {
        (string[] arguments, string script) = input.Prepare(cancellationToken);
        string[] streams = selection is null || input.IsLive ? ["-map", VideoStream] : selection.ListArguments(VideoStream);
        ffmpeg = new([.. arguments, .. streams, rateMode, "passthrough", .. OutputArguments], timeout, cancellationToken);
        SystemFiles.Current.EnlargePipe(ffmpeg.Output);
        reader = new(new BufferedStream(ffmpeg.Output));
        SendScript(script);
    }

    private void SendScript(string script)
    {
        ffmpeg.BeginWait();
        try
        {
            using Stream pipe = ffmpeg.Input;
            pipe.Write(Encoding.UTF8.GetBytes(script));
        }
        catch (IOException)
        {
            // ffmpeg has already exited, and the first read reports why.
        }
    }

    private DecodedFrame? ReadNext()
    {
        cancellationToken.ThrowIfCancellationRequested();
        ffmpeg.BeginWait();
        try
        {
            if (!MoveToFrame()) return null;
            if (!buffers.TryDequeue(out byte[]? pixels)) pixels = new byte[reader.Format.Bytes];
            reader.ReadPixels(pixels);

            // A camera's timestamps may jump, and Motion JPEG has none.
            TimeSpan time = input.IsLive ? clock.Elapsed : reader.Time;
            clock.Start();
            if (selection is not null && !input.IsLive) count = selection.CountBefore(time);
            return new(count++, time, reader.Format, pixels);
        }
        catch (EndOfStreamException)
        {
            return null;
        }
        finally
        {
            ffmpeg.EndWait();
        }
    }

    private bool MoveToFrame()
    {
        Span<byte> tick = stackalloc byte[RgbaPixels.Rgb];
        while (reader.MoveNext())
        {
            if (reader.StreamIndex == 0) return true;
            reader.ReadPixels(tick);
            selection!.AddTick(reader.Time);
            ffmpeg.BeginWait();
        }

        return false;
    }

    private void CheckEnd(string? failure)
    {
        cancellationToken.ThrowIfCancellationRequested();
        if (ffmpeg.HasTimedOut) throw new IOException($"{input.Name} gave no frame for {timeout.TotalSeconds} s", new TimeoutException());
        if (count > 0 && failure is null)
        {
            // ffmpeg exits with 0 after a reset connection too, and a camera that restarts may close it in an orderly way.
            if (input.IsLive) throw new IOException($"lost the camera {input.Name} after frame {count - 1}: check it, and connect again");
            return;
        }

        // ffmpeg gives up on a file with too many bad frames. Its first error is then the file's damage.
        if (count > 0 && !input.IsLive && ffmpeg is { HasGivenUp: true, FirstError: not null }) return;

        string reason = input.Explain(failure ?? ffmpeg.FirstError ?? "it has no frames");
        if (count > 0) throw new IOException($"decoding {input.Name} failed after frame {count - 1}: {reason}");
        if (input.IsLive) throw new IOException($"cannot open the camera {input.Name}: {reason}");
        throw new InvalidDataException($"{input.Name} cannot be read as a clip: {reason}");
    }
}
