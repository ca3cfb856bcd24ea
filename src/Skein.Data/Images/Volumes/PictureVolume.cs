using Skein.Preprocessing.Images;

namespace Skein.Data.Images.Volumes;

/// <summary>A PNG, a JPEG or a similar image as a volume of one slice, which is decoded whenever it is read.</summary>
internal sealed class PictureVolume(byte[] encoded) : ImageVolume(Measure(encoded))
{
    public override int Channels => DeepPng.Is(encoded) ? DeepPng.CountChannels(encoded) : RgbaPixels.Rgb;

    public override ValueScale Scale => DeepPng.Is(encoded) ? ValueScale.Shared : ValueScale.Shades;

    public static (int Slices, int Height, int Width) Measure(byte[] encoded)
    {
        (int height, int width) = ImageDecoder.Measure(encoded);
        return (1, height, width);
    }

    public override void Decode(int slice, ImageShape shape, Span<byte> pixels)
    {
        try
        {
            ImageDecoder.Decode(encoded, shape, pixels[..shape.Length]);
        }
        catch (InvalidDataException error)
        {
            throw NameFile(error);
        }
    }

    public override void ReadValues(int slice, Span<float> values)
    {
        try
        {
            ImageDecoder.ReadValues(encoded, new(Height, Width, Channels), values);
        }
        catch (InvalidDataException error)
        {
            throw NameFile(error);
        }
    }
}
