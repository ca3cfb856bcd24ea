using System.IO.Compression;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes.Codecs;

namespace Skein.Data.Images.Volumes;

/// <summary>Reads a DICOM file by its transfer syntax. A <see cref="DicomCodec"/> decodes compressed frames.</summary>
internal sealed class DicomFile : IDisposable
{
    private const string Implicit = "1.2.840.10008.1.2", Explicit = Implicit + ".1", Deflated = Explicit + ".99";
    private const string BigEndian = Implicit + ".2";
    private const int MetaGroup = 2;

    private readonly string syntax;
    private readonly DeflateStream? inflated;
    private readonly ScanBytes content;
    private readonly DicomParser parser;
    private readonly DicomHeader header;

    private DicomFile(Stream file, string syntax)
    {
        this.syntax = syntax;
        inflated = syntax == Deflated ? new(file, CompressionMode.Decompress, leaveOpen: true) : null;
        content = new(inflated ?? file, file.Length);
        header = new(isBigEndian: syntax == BigEndian);
        parser = new(content, header.IsBigEndian);
    }

    /// <exception cref="InvalidDataException">The file is damaged or too large, or has no pixels.</exception>
    public static DicomHeader ReadHeader(Stream file)
    {
        using var dicom = new DicomFile(file, ReadSyntax(file));
        dicom.ReadUntilPixels();
        ScanBytes.CheckSize(dicom.header.Size, voxelBytes: 1);
        return dicom.header;
    }

    /// <summary>Like <see cref="ReadHeader"/>, but also accepts a report or another document without pixels.</summary>
    public static DicomHeader ReadAnyHeader(Stream file)
    {
        using var dicom = new DicomFile(file, ReadSyntax(file));
        try
        {
            dicom.ReadUntilPixels();
            return dicom.header;
        }
        catch (InvalidDataException) when (DicomIdentity.IsDocument(dicom.header))
        {
            return dicom.header;
        }
    }

    /// <summary>Returns the frames, in the order of their positions if they have any.</summary>
    /// <exception cref="InvalidDataException">The file is damaged, unsupported or too large.</exception>
    public static DicomFrame[] ReadFrames(Stream file)
    {
        using var dicom = new DicomFile(file, ReadSyntax(file));
        DicomElement pixels = dicom.ReadUntilPixels();
        return dicom.ReadFrames(pixels);
    }

    public void Dispose() => inflated?.Dispose();

    /// <summary>Returns the transfer syntax, and leaves the stream at the data set.</summary>
    public static string ReadSyntax(Stream file)
    {
        if (ScanFormats.HasPreamble(ScanFormats.ReadHead(file))) file.Position = ScanFormats.HeadBytes;
        var meta = new DicomHeader(isBigEndian: false);
        var parser = new DicomParser(new(file, file.Length), isBigEndian: false);
        long end = file.Position;
        while (parser.ReadElement(hasTypes: true) is { } element && (uint)element.Tag >> 16 == MetaGroup)
        {
            parser.ReadValue(element, meta, depth: 0);
            end = file.Position;
        }

        // A type after the first tag shows that all elements have one, even if the file claims otherwise.
        file.Position = end;
        bool hasTypes = parser.ReadElement(hasTypes: true)?.Type is not null;
        file.Position = end;
        string declared = meta.ReadText(DicomTag.TransferSyntax);
        if (declared is not ("" or Implicit)) return declared;
        return hasTypes ? Explicit : Implicit;
    }

    private DicomElement ReadUntilPixels() => parser.ReadUntilPixels(header, hasTypes: syntax != Implicit);

    private DicomFrame[] ReadFrames(DicomElement pixels)
    {
        DicomCodec? codec = syntax is Implicit or Explicit or Deflated or BigEndian ? null : DicomCodec.Find(syntax);
        var format = DicomPixels.Describe(header, codec);
        int count = header.Size.Slices;
        bool hasOtherCount = header.Frames.Count > 0 && header.Frames.Count != count;
        if (hasOtherCount || count > ushort.MaxValue) throw DicomHeader.Invalid(DicomTag.NumberOfFrames);
        int length = ScanBytes.CheckSize(header.Size, format.PixelBytes);
        byte[] bytes = codec?.DecodeFrames(parser, header, format) ?? ReadNative(pixels, format, length);
        var frames = new DicomFrame[count];
        int frameBytes = length / count;
        for (int at = 0; at < count; at++)
        {
            frames[at] = new(header.Frames.ElementAtOrDefault(at) ?? header, format, bytes.AsMemory(at * frameBytes, frameBytes));
        }

        if (DicomHeader.RepeatPositions(header.Frames)) throw DicomHeader.SeveralVolumes();
        frames = [.. frames.Select(static (frame, at) => frame with { Index = at })];
        return header.Frames is [] ? frames : DicomHeader.Sort(frames, static frame => frame.Header);
    }

    private byte[] ReadNative(DicomElement pixels, DicomPixels format, int length)
    {
        // Some writers pad the pixels, but a whole further frame means that the header is wrong.
        long excess = (long)pixels.Length - length;
        if (excess < 0 || excess >= Math.Max(2, length / header.Size.Slices))
        {
            throw new InvalidDataException($"its pixel data has {pixels.Length} bytes, but its header describes {length}");
        }

        if (!header.IsBigEndian) return content.Read(length);
        byte[] bytes = content.Read(length + (length % 2));
        ScanBytes.SwapBytes(bytes, Math.Max(format.SampleBytes, pixels.Type is ('O', 'W') ? 2 : 1));
        return bytes;
    }
}
