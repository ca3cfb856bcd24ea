using System.IO.Compression;

namespace Skein.Data.Images;

/// <summary>Reads a DICOM file by its transfer syntax. The only codecs are .NET's deflate and Skia's baseline JPEG.</summary>
internal sealed class DicomFile : IDisposable
{
    private const string Implicit = "1.2.840.10008.1.2", Explicit = Implicit + ".1", Deflated = Explicit + ".99";
    private const string BigEndian = Implicit + ".2", BaselineJpeg = Implicit + ".4.50";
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

    // Adobe's marker tells a JPEG decoder that the components are red, green and blue.
    private static ReadOnlySpan<byte> RgbMarker => [0xFF, 0xEE, 0, 14, 0x41, 0x64, 0x6F, 0x62, 0x65, 0, 100, 0, 0, 0, 0, 0];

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
        dicom.CheckCodec();
        return dicom.ReadFrames(pixels);
    }

    public void Dispose() => inflated?.Dispose();

    private static string ReadSyntax(Stream file)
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

    private void CheckCodec()
    {
        if (syntax is Implicit or Explicit or Deflated or BigEndian or BaselineJpeg) return;
        bool isStandard = syntax.StartsWith(Implicit, StringComparison.Ordinal) && !syntax.AsSpan().ContainsAnyExceptInRange('.', '9');
        string name = !isStandard ? "a private one" : syntax[Implicit.Length..] switch
        {
            ".4.51" => $"JPEG Extended ({syntax})",
            ".4.57" or ".4.70" => $"JPEG Lossless ({syntax})",
            ".4.80" or ".4.81" => $"JPEG-LS ({syntax})",
            ".4.90" or ".4.91" => $"JPEG 2000 ({syntax})",
            ".4.201" or ".4.202" or ".4.203" => $"High-Throughput JPEG 2000 ({syntax})",
            ".5" => $"RLE Lossless ({syntax})",
            _ => syntax,
        };
        throw new InvalidDataException(
            $"its DICOM transfer syntax is {name}, for which Skein has no codec: convert it with GDCM's `gdcmconv --raw IN OUT`");
    }

    private DicomFrame[] ReadFrames(DicomElement pixels)
    {
        var format = DicomPixels.Describe(header, isDecoded: syntax == BaselineJpeg);
        int count = header.Size.Slices;
        bool hasOtherCount = header.Frames.Count > 0 && header.Frames.Count != count;
        if (hasOtherCount || count > ushort.MaxValue) throw DicomHeader.Invalid(DicomTag.NumberOfFrames);
        int length = ScanBytes.CheckSize(header.Size, format.PixelBytes);
        byte[] bytes = syntax == BaselineJpeg ? DecodeJpeg(format, length) : ReadNative(pixels, format, length);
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

    private byte[] DecodeJpeg(DicomPixels format, int length)
    {
        List<byte[]> frames = parser.ReadJpegFrames();
        var shape = new ImageShape(header.Size.Height, header.Size.Width, format.Channels);
        if (frames.Count != header.Size.Slices || format.SampleBytes != 1 || !frames.TrueForAll(Fits))
        {
            throw new InvalidDataException("its JPEG frames are damaged, or do not match its header");
        }

        bool isRgb = header.ReadText(DicomTag.PhotometricInterpretation) == "RGB";
        byte[] bytes = GC.AllocateUninitializedArray<byte>(length);
        foreach ((int at, byte[] frame) in frames.Index())
        {
            byte[] jpeg = isRgb ? [.. frame.AsSpan(0, 2), .. RgbMarker, .. frame.AsSpan(2)] : frame;
            ImageDecoder.Decode(jpeg, shape, bytes.AsSpan(at * shape.Length, shape.Length));
        }

        return bytes;

        bool Fits(byte[] frame) => frame is [0xFF, 0xD8, ..] && ImageDecoder.Measure(frame) == (shape.Height, shape.Width);
    }
}
