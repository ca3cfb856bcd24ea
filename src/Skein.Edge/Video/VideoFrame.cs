using Skein.Edge.Video;
using Skein.Preprocessing.Video;

namespace Skein.Edge;

/// <summary>An upright frame of a <see cref="VideoSource"/>. If the resolution changes, frames keep the size of the first.</summary>
public sealed class VideoFrame
{
    private readonly DecodedFrame frame;
    private readonly ResizeAhead ahead;
    private readonly ResizedFrame? resized;
    private bool isExpired;

    internal VideoFrame(DecodedFrame frame, long dropped, ResizeAhead ahead, ResizedFrame? resized)
    {
        this.frame = frame;
        this.ahead = ahead;
        this.resized = resized;
        Dropped = dropped;
    }

    /// <summary>Its position among all frames of the source, from 0. Skipped and dropped frames count too.</summary>
    public long Index => frame.Index;

    /// <summary>Its time in the clip. For a live source, the time between the first frame's arrival and its own.</summary>
    public TimeSpan Time => frame.Time;

    /// <summary>The number of frames since the previous one that were dropped because the reader was busy. Always 0 for a file.</summary>
    public long Dropped { get; }

    /// <summary>The number of rows.</summary>
    public int Height => frame.Format.Height;

    /// <summary>The number of columns.</summary>
    public int Width => frame.Format.Width;

    /// <summary>RGB pixels, row after row. Their memory is reused once the next frame is requested, so copy them to keep them.</summary>
    /// <exception cref="InvalidOperationException">The next frame has been requested.</exception>
    public ReadOnlyMemory<byte> Pixels => isExpired
        ? throw new InvalidOperationException($"the pixels of frame {Index} were reused: call Pixels.ToArray() before the next frame")
        : frame.Pixels;

    internal Dictionary<string, OnnxTensor> ConvertFor(PixelInput input)
    {
        ReadOnlySpan<byte> pixels = Pixels.Span;
        ahead.Request(input);
        return resized?.Input == input ? resized.Tensors : input.Convert(pixels, Height, Width);
    }

    internal void Expire() => isExpired = true;
}
