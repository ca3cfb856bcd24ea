using System.Buffers.Binary;

namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>
/// The markers and tile-parts of a JPEG 2000 codestream (ITU-T T.800, annex A). The decoder refuses signed samples and a tile's own
/// parameters, which are both common in DICOM, so the stream is written again in an equivalent form without them.
/// </summary>
internal sealed class Jpeg2000Stream
{
    private const byte Soc = 0x4F, Siz = 0x51, Cod = 0x52, Coc = 0x53, Tlm = 0x55, Plm = 0x57, Plt = 0x58, Qcd = 0x5C, Qcc = 0x5D;
    private const byte Com = 0x64, Sot = 0x90, Sop = 0x91, Eph = 0x92, Sod = 0x93, Eoc = 0xD9;
    private const int TilePartHeaderBytes = 14, SopBytes = 6, FirstComponent = 36, ComponentBytes = 3;
    private const int MaxSegments = 64, MaxTileParts = 65_535, MaxCodedZeros = 32;

    private readonly List<Segment> segments = [];
    private readonly List<Segment> tileSegments = [];
    private readonly List<TilePart> parts = [];

    private static ReadOnlySpan<byte> Start => [0xFF, Soc, 0xFF, Siz];

    private static ReadOnlySpan<byte> End => [0xFF, Eoc];

    public static Jpeg2000Stream Parse(byte[] frame)
    {
        // Some writers wrap the stream in a JP2 file, whose boxes have no meaning in DICOM.
        int start = frame.AsSpan().IndexOf(Start);
        if (start < 0) throw FrameReader.Invalid("signature");
        var reader = new FrameReader(frame.AsSpan(start + 2));
        var stream = new Jpeg2000Stream();
        ReadSegments(ref reader, stream.segments, until: Sot);
        byte marker = Sot;
        for (; marker == Sot; marker = reader.ReadMarker()) stream.ReadTilePart(ref reader, frame);
        if (marker != Eoc) throw FrameReader.Invalid("end marker");
        stream.AdoptTileSegments();
        return stream;
    }

    public Jpeg2000Layout ReadLayout()
    {
        var layout = new Jpeg2000Layout(FindOnly(Siz), FindOnly(Cod));
        foreach (Segment segment in segments.Where(static segment => segment.Marker == Coc)) layout.AddComponentStyle(segment.Parameters);
        return layout;
    }

    /// <summary>Finds overwritten ranges, which the arithmetic decoder would turn into noise. The format has no checksum.</summary>
    /// <param name="maxPackets">The most packets of a tile. An empty one may be a single zero.</param>
    public void CheckPackets(long maxPackets)
    {
        foreach (TilePart part in parts)
        {
            ReadOnlySpan<byte> bytes = part.Packets.Span;
            for (int at = 0, zeros = 0; at + 1 < bytes.Length; at++)
            {
                zeros = bytes[at] == 0 ? zeros + 1 : 0;
                if (zeros > maxPackets + MaxCodedZeros) throw new InvalidDataException("a part of its coded data is zeroed");
                if (bytes[at] != 0xFF || bytes[at + 1] is < Sot or Eph) continue;
                if (bytes[at + 1] != Sop) throw new InvalidDataException("its coded data contains a marker");
                at += SopBytes - 1;
            }
        }
    }

    /// <summary>Writes the stream with unsigned components, which adds half of their range to signed samples.</summary>
    public byte[] WriteUnsigned()
    {
        byte[] size = [.. segments[0].Parameters];
        for (int at = FirstComponent; at < size.Length; at += ComponentBytes) size[at] &= 0x7F;

        using var output = new MemoryStream();
        output.Write([0xFF, Soc]);
        WriteSegment(output, Siz, size);
        foreach (Segment segment in segments.Skip(1)) WriteSegment(output, segment.Marker, segment.Parameters);
        Span<byte> fields = stackalloc byte[8];
        foreach (TilePart part in parts)
        {
            BinaryPrimitives.WriteUInt16BigEndian(fields, (ushort)part.Tile);
            BinaryPrimitives.WriteInt32BigEndian(fields[2..], TilePartHeaderBytes + part.Packets.Length);
            BinaryPrimitives.WriteUInt16BigEndian(fields[6..], (ushort)part.IndexAndCount);
            WriteSegment(output, Sot, fields);
            output.Write([0xFF, Sod]);
            output.Write(part.Packets.Span);
        }

        output.Write(End);
        return output.ToArray();
    }

    private static void WriteSegment(MemoryStream output, byte marker, ReadOnlySpan<byte> parameters)
    {
        int length = parameters.Length + sizeof(ushort);
        output.Write([0xFF, marker, (byte)(length >> 8), (byte)length]);
        output.Write(parameters);
    }

    private static void ReadSegments(ref FrameReader reader, List<Segment> found, byte until)
    {
        for (byte marker = reader.ReadMarker(); marker != until; marker = reader.ReadMarker())
        {
            ReadOnlySpan<byte> parameters = reader.ReadSegment();
            if (marker is Com or Tlm or Plm or Plt) continue;
            if (marker >= Sot) throw FrameReader.Invalid("header");
            if (found.Count == MaxSegments) throw new NotSupportedException($"its headers have over {MaxSegments} segments");
            found.Add(new(marker, parameters.ToArray()));
        }
    }

    private void ReadTilePart(ref FrameReader reader, byte[] frame)
    {
        if (parts.Count == MaxTileParts) throw new NotSupportedException($"it has over {MaxTileParts} tile-parts");
        int start = frame.Length - reader.Rest.Length - 2;
        var fields = new FrameReader(reader.ReadSegment());
        int tile = fields.ReadUInt16();
        long length = fields.ReadUInt32();
        ReadSegments(ref reader, tileSegments, until: Sod);

        // The last part need not state its length.
        long end = length == 0 ? frame.AsSpan().LastIndexOf(End) : start + length;
        int first = frame.Length - reader.Rest.Length;
        ReadOnlySpan<byte> packets = reader.Read(end - first);
        parts.Add(new(tile, IndexAndCount: fields.ReadUInt16(), frame.AsMemory(first, packets.Length)));
    }

    // The parameters of the only tile are those of the image. A tile's default also replaces the image's exceptions for components.
    private void AdoptTileSegments()
    {
        if (tileSegments is []) return;
        if (parts.Exists(static part => part.Tile > 0)) throw new NotSupportedException("its tiles have their own coding parameters");
        foreach (Segment adopted in tileSegments)
        {
            segments.RemoveAll(main => adopted.Marker switch
            {
                Cod => main.Marker is Cod or Coc,
                Qcd => main.Marker is Qcd or Qcc,
                Coc or Qcc => main.Marker == adopted.Marker && main.Parameters.FirstOrDefault() == adopted.Parameters.FirstOrDefault(),
                _ => false,
            });
        }

        segments.AddRange(tileSegments);
    }

    private byte[] FindOnly(byte marker) =>
        segments.FindAll(segment => segment.Marker == marker) is [var only] ? only.Parameters : throw FrameReader.Invalid("header");

    private sealed record Segment(byte Marker, byte[] Parameters);

    private sealed record TilePart(int Tile, int IndexAndCount, ReadOnlyMemory<byte> Packets);
}
