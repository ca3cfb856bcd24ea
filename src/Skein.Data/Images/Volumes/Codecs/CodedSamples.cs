using System.Buffers.Binary;

namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>The samples that a frame of lossless JPEG or JPEG 2000 declares in its own header.</summary>
internal readonly record struct CodedSamples(long Height, long Width, int Channels, int Bits)
{
    private const int MaxBits = 16;

    /// <summary>Stores decoded samples as an uncompressed frame has them.</summary>
    public static byte[] Pack(ushort[] samples, DicomPixels format)
    {
        if (format.SampleBytes == 1) return Array.ConvertAll(samples, static sample => (byte)sample);
        var bytes = new byte[samples.Length * sizeof(ushort)];
        for (int at = 0; at < samples.Length; at++) BinaryPrimitives.WriteUInt16LittleEndian(bytes.AsSpan(2 * at), samples[at]);
        return bytes;
    }

    /// <summary>Compares them with the DICOM header, whose size is known to fit into memory.</summary>
    public void Check(DicomHeader header, DicomPixels format)
    {
        (_, int height, int width) = header.Size;
        int allocated = 8 * format.SampleBytes;
        if (Height != height || Width != width || Channels != format.Channels || Bits > allocated)
        {
            throw new InvalidDataException(
                $"it has {Width}×{Height}×{Channels} samples of {Bits} bits, but the DICOM header describes "
                + $"{width}×{height}×{format.Channels} of {allocated}");
        }

        if (allocated > MaxBits) throw new NotSupportedException($"its samples have {allocated} bits, and the limit is {MaxBits}");
        if (format.HighBit >= Math.Max(Bits, format.Bits)) throw new NotSupportedException("its HighBit lies outside its samples");
    }
}
