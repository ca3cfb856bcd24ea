namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>The state of decoding one frame of lossless JPEG (ITU-T T.81, annexes B and H).</summary>
internal sealed class LosslessJpegFrame(DicomHeader header, DicomPixels format)
{
    private const byte Sof3 = 0xC3, Dht = 0xC4, Rst0 = 0xD0, Soi = 0xD8, Eoi = 0xD9, Sos = 0xDA, Dqt = 0xDB, Dri = 0xDD, App0 = 0xE0;
    private const int RestartMarkers = 8;

    private readonly int height = header.Size.Height, width = header.Size.Width, channels = format.Channels;
    private readonly Dictionary<int, HuffmanTable> tables = [];

    // The identifier of each channel, until a scan has decoded it.
    private readonly List<byte?> pending = [];
    private ushort[] samples = [];
    private int precision, restartPixels;

    /// <summary>Returns the interleaved samples.</summary>
    public ushort[] Decode(ReadOnlySpan<byte> frame)
    {
        // A sample takes at least one bit.
        if (frame.Length < height * width * channels / 8) throw FrameReader.Truncated();
        var reader = new FrameReader(frame);
        if (reader.ReadMarker() != Soi) throw FrameReader.Invalid("signature");
        for (byte marker = reader.ReadMarker(); marker != Eoi; marker = reader.ReadMarker())
        {
            var segment = new FrameReader(reader.ReadSegment());
            if (marker == Sof3) ReadFrameHeader(segment);
            else if (marker == Dht) ReadTables(segment);
            else if (marker == Dri) restartPixels = segment.ReadUInt16();
            else if (marker == Sos) DecodeScan(ReadScanHeader(segment), ref reader);
            else if (marker is not (Dqt or >= App0)) throw new NotSupportedException($"it has the marker FF{marker:X2}");
        }

        if (pending is [] || pending.Exists(static id => id is not null)) throw FrameReader.Truncated();
        return samples;
    }

    private static int Predict(int predictor, int left, int above, int corner) => predictor switch
    {
        1 => left,
        2 => above,
        3 => corner,
        4 => left + above - corner,
        5 => left + ((above - corner) >> 1),
        6 => above + ((left - corner) >> 1),
        _ => (left + above) >> 1,
    };

    private void ReadFrameHeader(FrameReader segment)
    {
        if (pending.Count > 0) throw FrameReader.Invalid("frame header");
        precision = segment.ReadByte();
        var coded = new CodedSamples(Height: segment.ReadUInt16(), Width: segment.ReadUInt16(), Channels: segment.ReadByte(), precision);
        coded.Check(header, format);
        for (int channel = 0; channel < channels; channel++)
        {
            pending.Add(segment.ReadByte());
            byte sampling = segment.Read(2)[0];
            if (channels > 1 && sampling != 0x11) throw new NotSupportedException("its colors are subsampled");
        }

        samples = new ushort[height * width * channels];
    }

    private void ReadTables(FrameReader segment)
    {
        while (!segment.Rest.IsEmpty)
        {
            int id = segment.ReadByte();
            tables[id] = new(ref segment);
        }
    }

    private Scan ReadScanHeader(FrameReader segment)
    {
        var components = new (int Channel, HuffmanTable Table)[segment.ReadByte()];
        for (int at = 0; at < components.Length; at++)
        {
            int channel = pending.IndexOf(segment.ReadByte());
            if (channel < 0) throw FrameReader.Invalid("scan header");
            pending[channel] = null;
            HuffmanTable table = tables.GetValueOrDefault(segment.ReadByte() >> 4) ?? throw FrameReader.Invalid("Huffman table");
            components[at] = (channel, table);
        }

        ReadOnlySpan<byte> parameters = segment.Read(3);
        var scan = new Scan(components, Predictor: parameters[0], DroppedBits: parameters[2]);
        if (components is [] || scan.Predictor is < 1 or > 7 || scan.DroppedBits >= precision) throw FrameReader.Invalid("scan header");
        return scan;
    }

    private void DecodeScan(Scan scan, ref FrameReader reader)
    {
        if (restartPixels % width != 0) throw new NotSupportedException("it restarts within a row");
        int rows = restartPixels == 0 ? height : restartPixels / width;
        for (int interval = 0, top = 0; top < height; interval++, top += rows)
        {
            if (interval > 0 && reader.ReadMarker() != Rst0 + ((interval - 1) % RestartMarkers)) throw FrameReader.Invalid("restart");
            Span<ushort> band = samples.AsSpan(top * width * channels, Math.Min(rows, height - top) * width * channels);
            int length = DecodeInterval(scan, reader.Rest, band);
            reader.Read(length);
        }

        foreach ((int channel, _) in scan.Components)
        {
            for (int at = channel; at < samples.Length; at += channels) samples[at] <<= scan.DroppedBits;
        }
    }

    // Returns the bytes that it has read.
    private int DecodeInterval(Scan scan, ReadOnlySpan<byte> coded, Span<ushort> band)
    {
        var differences = new HuffmanReader(coded);
        int stride = width * channels;
        int middle = 1 << (precision - scan.DroppedBits - 1);
        for (int row = 0; row < band.Length; row += stride)
        {
            for (int column = 0; column < stride; column += channels)
            {
                foreach ((int channel, HuffmanTable table) in scan.Components)
                {
                    int at = row + column + channel;
                    int predicted = (row, column) switch
                    {
                        (0, 0) => middle,
                        (0, _) => band[at - channels],
                        (_, 0) => band[at - stride],
                        _ => Predict(scan.Predictor, band[at - channels], band[at - stride], band[at - stride - channels]),
                    };
                    band[at] = (ushort)(predicted + differences.Read(table));
                }
            }
        }

        return differences.Finish();
    }

    private sealed record Scan((int Channel, HuffmanTable Table)[] Components, int Predictor, int DroppedBits);
}
