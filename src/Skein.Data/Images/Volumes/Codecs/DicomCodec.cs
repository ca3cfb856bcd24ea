namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>Decodes the compressed frames of a DICOM transfer syntax (PS3.5, section 8.2). Thread-safe.</summary>
/// <remarks>
/// The codecs read gray, signed and color samples of up to 16 bits, or 32 with RLE. Lossless JPEG is refused with subsampled colors, or
/// restarts within a row. JPEG 2000 is refused with Part 2, subsampled colors, several tiles with their own parameters, progression
/// changes, packed headers, regions of interest, or the bypass, terminate-all and causal block styles. A frame that is truncated, malformed
/// or of another size than its header is refused by its number.
/// </remarks>
internal abstract class DicomCodec
{
    private const string Conversion = "convert it with GDCM's `gdcmconv --raw IN OUT`";
    private const string Standard = "1.2.840.10008.1.2";

    // Noise grows when it is compressed, and a frame may carry a color profile.
    private const long MaxGrowth = 4, MaxMetadataBytes = 16 << 20;

    protected abstract string Name { get; }

    /// <summary>The number of bytes with which all frames of a file start alike.</summary>
    protected abstract int SignatureBytes { get; }

    /// <exception cref="InvalidDataException">Skein has no codec for the syntax.</exception>
    public static DicomCodec Find(string syntax)
    {
        bool isStandard = syntax.StartsWith(Standard, StringComparison.Ordinal) && !syntax.AsSpan().ContainsAnyExceptInRange('.', '9');
        if (!isStandard) throw Missing("a private one");
        return syntax[Standard.Length..] switch
        {
            ".4.50" => new BaselineJpegCodec(),
            ".4.57" or ".4.70" => new LosslessJpegCodec(),
            ".4.90" => new Jpeg2000Codec(isLossy: false),
            ".4.91" => new Jpeg2000Codec(isLossy: true),
            ".5" => new RleCodec(),
            ".4.51" => throw Missing($"JPEG Extended ({syntax})"),
            ".4.80" or ".4.81" => throw Missing($"JPEG-LS ({syntax})"),
            ".4.201" or ".4.202" or ".4.203" => throw Missing($"High-Throughput JPEG 2000 ({syntax})"),
            _ => throw Missing(syntax),
        };

        static InvalidDataException Missing(string name) =>
            new($"its DICOM transfer syntax is {name}, for which Skein has no codec: {Conversion}");
    }

    /// <summary>Returns the photometric interpretation of the decoded samples, given that of the file.</summary>
    public virtual string DescribeColors(string stored) => stored == DicomPixels.HalvedYbr ? DicomPixels.Ybr : stored;

    /// <summary>Reads the pixel data, and returns the samples of all frames.</summary>
    /// <exception cref="InvalidDataException">A frame is damaged, unsupported or too large.</exception>
    public byte[] DecodeFrames(DicomParser parser, DicomHeader header, DicomPixels format)
    {
        int count = header.Size.Slices;
        int frameBytes = ScanBytes.CheckSize(header.Size, format.PixelBytes) / count;
        long maxBytes = Math.Min(ImageDecoder.MaxBytes, (MaxGrowth * frameBytes) + MaxMetadataBytes);
        byte[] volume = [];
        int decoded = 0;
        foreach (byte[] frame in parser.ReadCompressedFrames(SignatureBytes, maxBytes))
        {
            if (decoded == count) throw new InvalidDataException($"it has more {Name} frames than the {count} that its header describes");
            byte[] samples = DecodeNumbered(frame, decoded + 1, header, format);

            // The volume is allocated only after a frame has confirmed the size in the header.
            if (decoded == 0) volume = count == 1 ? samples : GC.AllocateUninitializedArray<byte>(count * frameBytes);
            samples.CopyTo(volume, decoded * frameBytes);
            decoded++;
        }

        if (decoded < count) throw new InvalidDataException($"it has {decoded} of the {count} {Name} frames that its header describes");
        return volume;
    }

    /// <summary>Returns a frame's interleaved, little-endian samples.</summary>
    /// <exception cref="InvalidDataException">The frame is damaged, or does not match the header.</exception>
    /// <exception cref="NotSupportedException">The frame is valid, but the codec lacks a feature or the memory for it.</exception>
    protected abstract byte[] Decode(byte[] frame, DicomHeader header, DicomPixels format);

    private byte[] DecodeNumbered(byte[] frame, int number, DicomHeader header, DicomPixels format)
    {
        try
        {
            return Decode(frame, header, format);
        }
        catch (InvalidDataException error)
        {
            throw new InvalidDataException($"its {Name} frame {number} is damaged ({error.Message}): export the file again", error);
        }
        catch (NotSupportedException error)
        {
            throw new InvalidDataException($"Skein cannot decode its {Name} frame {number} ({error.Message}): {Conversion}", error);
        }
    }
}
