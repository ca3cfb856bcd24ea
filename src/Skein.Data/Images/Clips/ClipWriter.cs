using Skein.Core.Platform;
using Skein.Preprocessing.Images;
using Skein.Preprocessing.Video;

namespace Skein.Data.Images.Clips;

/// <summary>Encodes frames as MP4 through ffmpeg, each at its own time. The file appears only in <see cref="Complete"/>.</summary>
internal sealed class ClipWriter(string path, CancellationToken cancellationToken) : IDisposable
{
    private const double ShortestFrameSeconds = 0.001, LongestFrameSeconds = 1;

    private readonly string temporary = Path.GetFullPath($"{path}.{Random.Shared.NextInt64()}.tmp");

    // The first frame waits for the second. Their distance is the nominal frame rate, and so the duration of the last frame.
    private (byte[] Pixels, FrameFormat Format, TimeSpan Time)? first;
    private FfmpegProcess? ffmpeg;

    private string Folder => Path.GetDirectoryName(temporary)!;

    /// <exception cref="IOException">ffmpeg has failed.</exception>
    public void Write(ReadOnlySpan<byte> rgba, FrameFormat format, TimeSpan time)
    {
        rgba = rgba[..(format.Height * format.Width * RgbaPixels.Rgba)];
        if (first is null)
        {
            first = (rgba.ToArray(), format, time);
            return;
        }

        if (ffmpeg is null) Start((time - first.Value.Time).TotalSeconds);
        Send(MatroskaFrames.BeginFrame(time, rgba.Length));
        Send(rgba);
    }

    /// <summary>Replaces the file. At least one frame must have been written.</summary>
    /// <exception cref="IOException">ffmpeg has failed.</exception>
    public void Complete()
    {
        if (ffmpeg is null) Start(LongestFrameSeconds);
        ffmpeg!.Input.Dispose();

        // Its output closes once it has encoded the remaining frames.
        ffmpeg.BeginWait();
        ffmpeg.Output.CopyTo(Stream.Null);
        CheckExit();
        using (var file = new FileStream(temporary, FileMode.Open)) file.Flush(flushToDisk: true);
        SystemFiles.Current.Replace(temporary, path);
        SystemFiles.Current.FlushDirectory(Folder);
    }

    public void Dispose()
    {
        ffmpeg?.Dispose();
        if (File.Exists(temporary)) File.Delete(temporary);
    }

    private void Start(double frameSeconds)
    {
        (byte[] pixels, FrameFormat format, TimeSpan time) = first!.Value;
        var build = FfmpegBuild.Query(cancellationToken);
        string[] codec = build.HasX264 ? ["-c:v", "libx264", "-preset", "veryfast"] : ["-c:v", "mpeg4", "-q:v", "3"];

        // Players need 4:2:0 color, which needs even sides.
        string filters = FormattableString.Invariant($"pad=ceil(iw/2)*2:ceil(ih/2)*2,setsar={format.PixelAspect}:max=1000");
        string[] arguments =
        [
            "-copyts", "-f", "matroska", "-i", "pipe:0", "-vf", filters, .. codec, "-pix_fmt", "yuv420p", "-colorspace", "smpte170m",
            // With B-frames, a variable frame rate gives the clip a wrong duration.
            "-bf", "0", .. build.Passthrough, "-enc_time_base", "1:60000", "-f", "mp4", $"file:{temporary}",
        ];
        Directory.CreateDirectory(Folder);
        ffmpeg = new(arguments, ClipSet.FrameTimeout, cancellationToken);
        SystemFiles.Current.EnlargePipe(ffmpeg.Input);
        var duration = TimeSpan.FromSeconds(Math.Clamp(frameSeconds, ShortestFrameSeconds, LongestFrameSeconds));
        Send(MatroskaFrames.CreateHeader(format, duration));
        Write(pixels, format, time);
    }

    private void Send(ReadOnlySpan<byte> bytes)
    {
        ffmpeg!.BeginWait();
        try
        {
            ffmpeg.Input.Write(bytes);
            ffmpeg.Input.Flush();
        }
        catch (IOException)
        {
            CheckExit();
            throw;
        }

        ffmpeg.EndWait();
    }

    // Older versions of ffmpeg exit with 0 when the end of the file does not fit on the disk.
    private void CheckExit()
    {
        string? failure = ffmpeg!.Finish() ?? ffmpeg.FirstError;
        cancellationToken.ThrowIfCancellationRequested();
        if (ffmpeg.HasTimedOut) failure = $"ffmpeg made no progress for {ClipSet.FrameTimeout.TotalSeconds} s";
        if (failure is not null) throw new IOException($"cannot write {path}: {failure}");
    }
}
