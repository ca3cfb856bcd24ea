using Skein.Preprocessing.Images;

namespace Skein.Preprocessing.Video;

/// <summary>An upright frame.</summary>
/// <param name="Index">Its position among all frames of the source, from 0.</param>
/// <param name="Time">A file's timestamp, or the time since a live source's first frame arrived.</param>
/// <param name="Format">The same for all frames of a source.</param>
/// <param name="Pixels">RGB, row after row.</param>
internal readonly record struct DecodedFrame(long Index, TimeSpan Time, FrameFormat Format, byte[] Pixels);

/// <summary>The size of frames in stored pixels, and the ratio of a pixel's width to its height on a screen.</summary>
internal readonly record struct FrameFormat(int Height, int Width, double PixelAspect)
{
    public (int Height, int Width) Size => (Height, Width);

    public int Bytes => Height * Width * RgbaPixels.Rgb;
}
