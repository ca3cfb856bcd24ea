using System.Buffers;
using Skein.Data.Images.Volumes;
using Skein.Preprocessing.Images;
using SkiaSharp;

namespace Skein.Data.Images;

/// <summary>
/// Decodes PNG, JPEG, WebP and BMP images to the shape that a model takes: upright by their EXIF orientation, on white where they are
/// transparent, and stretched to the shape's size. It also decodes DICOM and NIfTI files of one slice. Thread-safe.
/// </summary>
/// <remarks>
/// It reads the first frame of a GIF. Resizing equals Pillow's bilinear filter, and a large JPEG is decoded at a reduced size, as by
/// Pillow's <c>draft</c>.
/// </remarks>
internal static unsafe class ImageDecoder
{
    /// <summary>The most pixels that an image may have: 100 million.</summary>
    public const long MaxPixels = 100_000_000;

    /// <summary>The most bytes that an image file may have: 256 MiB.</summary>
    public const int MaxBytes = 256 << 20;

    private const int Rgba = 4;

    /// <summary>Returns an image's upright size in pixels, from its header alone.</summary>
    /// <exception cref="InvalidDataException">The bytes are not an image, or it has more than <see cref="MaxPixels"/>.</exception>
    public static (int Height, int Width) Measure(ReadOnlySpan<byte> encoded)
    {
        fixed (byte* bytes = encoded)
        {
            using UnmanagedMemoryStream? scan = OpenScan(bytes, encoded.Length);
            if (scan is not null) return MeasureSlice(scan);
            using SKCodec codec = Open(bytes, encoded.Length);
            return IsTransposed(OriginOf(codec, encoded)) ? (codec.Info.Width, codec.Info.Height) : (codec.Info.Height, codec.Info.Width);
        }
    }

    /// <summary>Decodes an image. Color becomes gray by the luma weights of ITU-R BT.601.</summary>
    /// <param name="encoded">The content of an image file.</param>
    /// <param name="shape">The size and channels to produce.</param>
    /// <param name="pixels">Receives <see cref="ImageShape.Length"/> bytes.</param>
    /// <exception cref="InvalidDataException">The image is damaged or truncated, or has more than <see cref="MaxPixels"/>.</exception>
    public static void Decode(ReadOnlySpan<byte> encoded, ImageShape shape, Span<byte> pixels)
    {
        if (shape is not { Height: > 0, Width: > 0, Channels: 1 or 3 }) throw new ArgumentException($"{shape} is not a valid image shape");
        ArgumentOutOfRangeException.ThrowIfNotEqual(pixels.Length, shape.Length);
        if (shape.KeepsProportions)
        {
            Letterbox place = shape.Canvas.Plan(ImageHeader.Read(encoded).ChooseView(shape.TurnsScans)).Box;
            ImageShape content = shape with { Height = place.Content.Height, Width = place.Content.Width, KeepsProportions = false };
            Decode(encoded, content, pixels[..content.Length]);
            place.Pad(pixels, InputCanvas.Padding);
            return;
        }

        fixed (byte* bytes = encoded)
        {
            using UnmanagedMemoryStream? scan = OpenScan(bytes, encoded.Length);
            if (scan is not null)
            {
                MeasureSlice(scan);
                ImageVolume slice = ScanFormats.Open(scan)!;
                if (slice.Modalities.Length > 1) throw new InvalidDataException("it has several channels, which only a segmenter reads");
                if (shape.TurnsScans) slice = slice.Reslice(SlicePlane.None);
                slice.Decode(0, shape, pixels);
                return;
            }

            using SKCodec codec = Open(bytes, encoded.Length);
            SKEncodedOrigin origin = OriginOf(codec, encoded);
            (int height, int width) = IsTransposed(origin) ? (shape.Width, shape.Height) : (shape.Height, shape.Width);
            SKSizeI size = DecodedSize(codec, height, width);
            byte[] decoded = ArrayPool<byte>.Shared.Rent(size.Height * size.Width * Rgba);
            byte[] resized = ArrayPool<byte>.Shared.Rent(height * width * Rgba);
            try
            {
                Span<byte> stored = decoded.AsSpan(0, size.Height * size.Width * Rgba);
                if (DeepPng.Is(encoded) && shape.Mapping is { } range)
                {
                    range.MapToRgba(DeepPng.ReadValues(encoded), stored);
                }
                else
                {
                    ReadOnWhite(codec, size, stored);
                    if (shape.Range is { IncludesBytes: true }) shape.Range.MapColors(stored);
                }

                BilinearResize.Apply(stored, size.Height, size.Width, resized.AsSpan(0, height * width * Rgba), height, width);
                Orient(resized, origin, shape, pixels);
            }
            finally
            {
                ArrayPool<byte>.Shared.Return(decoded);
                ArrayPool<byte>.Shared.Return(resized);
            }
        }
    }

    /// <summary>Returns an image's EXIF orientation, from 1 to 8.</summary>
    internal static int OrientationOf(ReadOnlySpan<byte> encoded)
    {
        if (ScanFormats.IsScan(encoded)) return (int)SKEncodedOrigin.TopLeft;
        fixed (byte* bytes = encoded)
        {
            using SKCodec codec = Open(bytes, encoded.Length);
            return (int)OriginOf(codec, encoded);
        }
    }

    /// <summary>Writes the upright values of a <see cref="PictureVolume"/>. Transparent pixels are 0, as a mask's background is.</summary>
    internal static void ReadValues(ReadOnlySpan<byte> encoded, ImageShape own, Span<float> values)
    {
        fixed (byte* bytes = encoded)
        {
            using SKCodec codec = Open(bytes, encoded.Length);
            ushort[]? deep = DeepPng.Is(encoded) ? DeepPng.Read(encoded) : null;
            byte[] rgba = ArrayPool<byte>.Shared.Rent(deep is null ? own.Height * own.Width * Rgba : 0);
            if (deep is null) ReadOnBlack(codec, codec.Info.Size, rgba);
            (int corner, int down, int right) = FindStrides(OriginOf(codec, encoded), own.Height, own.Width);
            for (int y = 0, written = 0; y < own.Height; y++)
            {
                for (int x = 0; x < own.Width; x++)
                {
                    int first = (corner + (y * down) + (x * right)) * Rgba;
                    for (int at = first; at < first + own.Channels; at++) values[written++] = deep is null ? rgba[at] : deep[at];
                }
            }

            ArrayPool<byte>.Shared.Return(rgba);
        }
    }

    internal static SKCodec Open(byte* bytes, int length)
    {
        if (length == 0) throw new InvalidDataException("the file is empty");
        using SKData data = SKData.Create((nint)bytes, length);
        SKCodec codec = SKCodec.Create(data)
            ?? throw new InvalidDataException("it is not a valid PNG, JPEG, WebP, BMP, DICOM or NIfTI image");
        SKImageInfo info = codec.Info;
        if ((long)info.Width * info.Height <= MaxPixels) return codec;
        codec.Dispose();
        throw new InvalidDataException($"it has {info.Width}×{info.Height} pixels, and the limit is {MaxPixels} pixels");
    }

    internal static void Fill(SKCodec codec, SKImageInfo info, Span<byte> target)
    {
        SKCodecResult result;
        fixed (byte* pixels = target) result = codec.GetPixels(info, (nint)pixels);
        if (result != SKCodecResult.Success)
        {
            throw new InvalidDataException(result == SKCodecResult.IncompleteInput ? "the image is truncated" : "the image is damaged");
        }
    }

    private static UnmanagedMemoryStream? OpenScan(byte* bytes, int length) =>
        ScanFormats.IsScan(new(bytes, length)) ? new(bytes, length) : null;

    // Any one slice, or a projection of all, could miss what a volume's label refers to.
    private static (int Height, int Width) MeasureSlice(Stream scan)
    {
        (int slices, int height, int width) = ScanFormats.Measure(scan)!.Value;
        scan.Position = 0;
        if (slices == 1) return (height, width);
        throw new InvalidDataException(
            $"it is a volume of {slices} slices or frames, which only --task segmentation reads: to classify or detect, save the slices "
            + "that show the finding as separate files");
    }

    private static SKEncodedOrigin OriginOf(SKCodec codec, ReadOnlySpan<byte> encoded) =>
        codec.EncodedFormat == SKEncodedImageFormat.Png ? PngOrientation.Of(encoded) : codec.EncodedOrigin;

    private static bool IsTransposed(SKEncodedOrigin origin) => origin >= SKEncodedOrigin.LeftTop;

    // JPEG decodes much faster at a half, a quarter or an eighth. At twice the final size or more, the result barely differs.
    private static SKSizeI DecodedSize(SKCodec codec, int height, int width)
    {
        SKImageInfo info = codec.Info;
        if (codec.EncodedFormat != SKEncodedImageFormat.Jpeg) return info.Size;
        int divisor = 1;
        while (divisor < 8 && info.Height >= 4L * divisor * height && info.Width >= 4L * divisor * width) divisor *= 2;
        return codec.GetScaledDimensions(1f / divisor);
    }

    private static void ReadOnBlack(SKCodec codec, SKSizeI size, Span<byte> rgba)
    {
        bool isOpaque = codec.Info.AlphaType == SKAlphaType.Opaque;
        // No color space: the stored values are used, as in Pillow and OpenCV.
        var info = new SKImageInfo(size.Width, size.Height, SKColorType.Rgba8888, isOpaque ? SKAlphaType.Opaque : SKAlphaType.Premul);
        Fill(codec, info, rgba);
    }

    private static void ReadOnWhite(SKCodec codec, SKSizeI size, Span<byte> rgba)
    {
        ReadOnBlack(codec, size, rgba);
        if (codec.Info.AlphaType == SKAlphaType.Opaque) return;
        for (int i = 0; i < rgba.Length; i += Rgba)
        {
            byte white = (byte)(byte.MaxValue - rgba[i + 3]);
            for (int channel = 0; channel < 3; channel++) rgba[i + channel] += white;
        }
    }

    // The stored place of the upright image's first pixel, and the distances to its neighbors.
    private static (int Corner, int Down, int Right) FindStrides(SKEncodedOrigin origin, int height, int width)
    {
        (int down, int right) = origin switch
        {
            SKEncodedOrigin.TopRight => (width, -1),
            SKEncodedOrigin.BottomRight => (-width, -1),
            SKEncodedOrigin.BottomLeft => (-width, 1),
            SKEncodedOrigin.LeftTop => (1, height),
            SKEncodedOrigin.RightTop => (1, -height),
            SKEncodedOrigin.RightBottom => (-1, -height),
            SKEncodedOrigin.LeftBottom => (-1, height),
            _ => (width, 1),
        };
        int corner = (Math.Max(0, -down) * (height - 1)) + (Math.Max(0, -right) * (width - 1));
        return (corner, down, right);
    }

    private static void Orient(ReadOnlySpan<byte> rgba, SKEncodedOrigin origin, ImageShape shape, Span<byte> pixels)
    {
        (int height, int width, _) = shape;
        (int corner, int down, int right) = FindStrides(origin, height, width);
        for (int y = 0, written = 0; y < height; y++)
        {
            for (int x = 0, place = corner + (y * down); x < width; x++, place += right, written += shape.Channels)
            {
                ReadOnlySpan<byte> color = rgba.Slice(place * Rgba, 3);
                if (shape.Channels == 1) pixels[written] = RgbaPixels.Luma(color);
                else (pixels[written], pixels[written + 1], pixels[written + 2]) = (color[0], color[1], color[2]);
            }
        }
    }
}
