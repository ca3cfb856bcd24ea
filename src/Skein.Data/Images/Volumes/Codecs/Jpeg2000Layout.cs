namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>The size and partition of a JPEG 2000 frame (ITU-T T.800, A.5.1 and A.6), which bound the decoder's memory and time.</summary>
internal sealed class Jpeg2000Layout
{
    private const int MaxLayers = 256, MaxLevels = 32, BytesPerSample = 16, BytesPerBlock = 512;

    private readonly int layers;

    // Upper estimates for one component.
    private double blocks, precincts;

    /// <param name="size">The parameters of the SIZ marker.</param>
    /// <param name="coding">The parameters of the COD marker.</param>
    public Jpeg2000Layout(byte[] size, byte[] coding)
    {
        (Samples, IsSigned) = ReadSize(new(size));
        var fields = new FrameReader(coding);
        byte style = fields.ReadByte();
        fields.ReadByte(); // The order of packets.
        layers = fields.ReadUInt16();
        TransformsColors = fields.ReadByte() != 0;
        AddPartition(style, fields);
    }

    public CodedSamples Samples { get; }

    public bool IsSigned { get; }

    public bool TransformsColors { get; }

    public long MaxPackets => (long)(precincts * layers * Samples.Channels);

    /// <summary>Takes the parameters of a COC marker into account.</summary>
    public void AddComponentStyle(byte[] coding)
    {
        var fields = new FrameReader(coding);
        fields.ReadByte(); // The component.
        byte style = fields.ReadByte();
        AddPartition(style, fields);
    }

    /// <exception cref="NotSupportedException">Decoding would take too much time or memory.</exception>
    public void CheckLimits()
    {
        if (layers > MaxLayers) throw new NotSupportedException($"it has {layers} quality layers, and the limit is {MaxLayers}");
        long needed = Samples.Channels * ((Samples.Height * Samples.Width * BytesPerSample) + ((long)blocks * BytesPerBlock));
        long memory = GC.GetGCMemoryInfo().TotalAvailableMemoryBytes;
        if (needed <= memory / 3) return;
        throw new NotSupportedException($"it needs {needed >> 20} MiB, over a third of this process's {memory >> 20} MiB of memory");
    }

    private static (CodedSamples Samples, bool IsSigned) ReadSize(FrameReader fields)
    {
        fields.ReadUInt16(); // The profile.
        long right = fields.ReadUInt32();
        long bottom = fields.ReadUInt32();
        long left = fields.ReadUInt32();
        long top = fields.ReadUInt32();
        fields.Read(4 * sizeof(uint)); // The grid of tiles.
        int channels = fields.ReadUInt16();
        ReadOnlySpan<byte> first = fields.Read(3);
        for (int channel = 1; channel < channels; channel++)
        {
            if (!fields.Read(3).SequenceEqual(first)) throw new NotSupportedException("its colors are subsampled, or differ in depth");
        }

        return (new(bottom - top, right - left, channels, Bits: (first[0] & 0x7F) + 1), IsSigned: first[0] > 0x7F);
    }

    private void AddPartition(byte style, FrameReader fields)
    {
        bool hasPrecincts = (style & 1) != 0;
        int levels = fields.ReadByte();
        if (levels > MaxLevels) throw FrameReader.Invalid("number of resolutions");
        int blockWidth = 4 << (fields.ReadByte() & 0xF);
        int blockHeight = 4 << (fields.ReadByte() & 0xF);
        fields.Read(2); // The style of blocks, and the wavelet.

        double blockCount = 0;
        double precinctCount = 0;
        for (int level = levels; level >= 0; level--)
        {
            int exponents = hasPrecincts ? fields.ReadByte() : 0xFF;
            int width = 1 << (exponents & 0xF);
            int height = 1 << (exponents >> 4);
            precinctCount += CountCells(level, height, width);

            // A block lies within a precinct's subband, which has half its size.
            blockCount += CountCells(level, Math.Min(blockHeight, height / 2.0), Math.Min(blockWidth, width / 2.0));
        }

        blocks = Math.Max(blocks, blockCount);
        precincts = Math.Max(precincts, precinctCount);
    }

    // A grid may overhang the image on both sides.
    private double CountCells(int level, double height, double width) =>
        (Math.ScaleB(Samples.Height / height, -level) + 2) * (Math.ScaleB(Samples.Width / width, -level) + 2);
}
