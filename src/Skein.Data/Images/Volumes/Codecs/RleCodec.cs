using System.Buffers.Binary;

namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>Decodes RLE Lossless (PS3.5, annex G): one PackBits segment for each byte of each channel, the highest byte first.</summary>
internal sealed class RleCodec : DicomCodec
{
    private const int HeaderBytes = 64, MaxCompression = 64;

    protected override string Name => "RLE";

    // The number of segments, and the offset of the first.
    protected override int SignatureBytes => 8;

    protected override byte[] Decode(byte[] frame, DicomHeader header, DicomPixels format)
    {
        int pixels = header.Size.Height * header.Size.Width;
        int segments = format.PixelBytes;
        if (frame.Length < HeaderBytes + (pixels * segments / MaxCompression)) throw FrameReader.Truncated();
        if (ReadField(0) != segments) throw new InvalidDataException($"it lacks the {segments} segments that the DICOM header describes");

        var samples = new byte[pixels * segments];
        var plane = new byte[pixels + (pixels % 2)];
        for (int segment = 0; segment < segments; segment++)
        {
            int start = ReadField(segment + 1);
            int end = segment + 1 < segments ? ReadField(segment + 2) : frame.Length;
            if (start < HeaderBytes || end < start || end > frame.Length) throw new InvalidDataException("a segment lies outside it");
            if (Unpack(frame.AsSpan(start..end), plane) < pixels) throw FrameReader.Truncated();

            (int channel, int fromHighest) = Math.DivRem(segment, format.SampleBytes);
            int first = ((channel + 1) * format.SampleBytes) - 1 - fromHighest;
            for (int pixel = 0; pixel < pixels; pixel++) samples[first + (pixel * segments)] = plane[pixel];
        }

        return samples;

        int ReadField(int index) => BinaryPrimitives.ReadInt32LittleEndian(frame.AsSpan(index * sizeof(int)));
    }

    // Returns the bytes written. Writers pad the segment to an even length, and some also pad the plane.
    private static int Unpack(ReadOnlySpan<byte> segment, Span<byte> plane)
    {
        var reader = new FrameReader(segment);
        int written = 0;
        while (reader.Rest.Length > 1)
        {
            int code = (sbyte)reader.ReadByte();
            if (code == sbyte.MinValue) continue;
            int length = Math.Abs(code) + 1;
            if (length > plane.Length - written) throw FrameReader.Overlong();
            Span<byte> run = plane.Slice(written, length);
            if (code < 0) run.Fill(reader.ReadByte());
            else reader.Read(length).CopyTo(run);
            written += length;
        }

        return written;
    }
}
