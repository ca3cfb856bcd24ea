using System.Buffers.Binary;

namespace Skein.Data.Images.Volumes;

/// <summary>Walks the elements of a DICOM data set (PS3.5, section 7), and keeps those that <see cref="DicomTag"/> lists.</summary>
internal sealed class DicomParser(ScanBytes content, bool isBigEndian)
{
    public const uint UndefinedLength = uint.MaxValue;

    private const int MaxDepth = 32, LongestValue = 1024, MaxFrames = 100_000;

    /// <summary>Reads up to the pixel data, and returns that element.</summary>
    /// <exception cref="InvalidDataException">The file is damaged, or has no pixels.</exception>
    public DicomElement ReadUntilPixels(DicomHeader header, bool hasTypes)
    {
        while (ReadElement(hasTypes) is { } element)
        {
            if (element.Tag == DicomTag.PixelData) return element;
            ReadValue(element, header, depth: 0);
        }

        throw new InvalidDataException("it is a DICOM file without integer pixels, such as a report or a plan, or it is truncated");
    }

    /// <summary>Reads the tag, the type and the length of an element; returns null at the end of the file.</summary>
    public DicomElement? ReadElement(bool hasTypes)
    {
        Span<byte> bytes = stackalloc byte[8];
        if (!content.TryFill(bytes)) return null;
        if (!bytes.ContainsAnyExcept((byte)0)) throw Damaged();
        var tag = (DicomTag)((ReadShort(bytes) << 16) | ReadShort(bytes[2..]));

        // Some writers omit the types although their transfer syntax promises them.
        bool hasType = hasTypes && tag < DicomTag.Item && !bytes[4..6].ContainsAnyExceptInRange((byte)'A', (byte)'Z');
        if (!hasType) return new(tag, Type: null, ReadLong(bytes[4..]));
        (char, char) type = ((char)bytes[4], (char)bytes[5]);
        bool isLong = type is ('O', _) or ('S', 'Q' or 'V') or ('U', 'C' or 'N' or 'R' or 'T' or 'V');
        if (!isLong) return new(tag, type, ReadShort(bytes[6..]));
        content.Fill(bytes[4..]);
        return new(tag, type, ReadLong(bytes[4..]));
    }

    /// <summary>Reads an element's value into a header, or skips it if that is null.</summary>
    public void ReadValue(DicomElement element, DicomHeader? header, int depth)
    {
        long length = element.Length == UndefinedLength ? 0 : element.Length;
        if (depth > MaxDepth || content.Position + length > ScanBytes.MaxHeaderBytes) throw Damaged();
        if (header is not null && DescribesFrames(element.Tag)) ReadSequence(element, header, depth);
        else if (element.Length == UndefinedLength) ReadSequence(element, header: null, depth);
        else if (header is null || length == 0 || !Enum.IsDefined(element.Tag)) content.Skip(length);
        else if (length <= LongestValue) header.Set(element.Tag, content.Read((int)length));
        else throw DicomHeader.Invalid(element.Tag);
    }

    /// <summary>
    /// Joins the fragments of the pixel data into frames. A frame begins with each fragment that starts like the first, so the table of
    /// offsets, which may be empty or stale, is not needed.
    /// </summary>
    /// <param name="signatureBytes">The number of bytes to compare.</param>
    /// <param name="maxBytes">The limit for one frame.</param>
    public IEnumerable<byte[]> ReadCompressedFrames(int signatureBytes, long maxBytes)
    {
        DicomElement offsets = ReadItem() ?? throw Damaged();
        content.Skip(offsets.Length);
        List<byte> frame = [];
        while (ReadItem() is { } item)
        {
            if (item.Length > maxBytes) throw Damaged();
            byte[] fragment = content.Read((int)item.Length);
            if (frame.Count >= signatureBytes && fragment.Take(signatureBytes).SequenceEqual(frame.Take(signatureBytes)))
            {
                yield return [.. frame];
                frame.Clear();
            }

            if (frame.Count + fragment.Length > maxBytes) throw Damaged();
            frame.AddRange(fragment);
        }

        if (frame.Count > 0) yield return [.. frame];
    }

    private static InvalidDataException Damaged() => new("its DICOM elements are damaged or too large");

    // Other sequences, such as that of an icon, reuse the tags of the image.
    private static bool DescribesFrames(DicomTag tag) => tag is DicomTag.SharedFunctionalGroups or DicomTag.PerFrameFunctionalGroups
        or DicomTag.PlanePositionSequence or DicomTag.PlaneOrientationSequence or DicomTag.PixelMeasuresSequence
        or DicomTag.PixelValueTransformationSequence or DicomTag.ModalityLutSequence;

    private void ReadSequence(DicomElement sequence, DicomHeader? header, int depth)
    {
        long end = content.Position + sequence.Length;
        while (content.Position < end && ReadItem() is { } item)
        {
            if (content.Position > ScanBytes.MaxHeaderBytes || header?.Frames.Count > MaxFrames) throw Damaged();
            if (header is null && item.Length != UndefinedLength)
            {
                ReadValue(item, header: null, depth);
                continue;
            }

            bool isFrame = depth == 0 && sequence.Tag == DicomTag.PerFrameFunctionalGroups;
            if (isFrame) header?.Frames.Add(new(isBigEndian, header));
            ReadItemValues(item, isFrame ? header?.Frames[^1] : header, hasTypes: sequence.Type is ('S', 'Q'), depth + 1);
        }
    }

    private void ReadItemValues(DicomElement item, DicomHeader? header, bool hasTypes, int depth)
    {
        long end = content.Position + item.Length;
        while (content.Position < end)
        {
            DicomElement element = ReadElement(hasTypes) ?? throw ScanBytes.Truncated();
            if (element.Tag == DicomTag.ItemEnd) return;
            ReadValue(element, header, depth);
        }
    }

    private DicomElement? ReadItem()
    {
        DicomElement item = ReadElement(hasTypes: false) ?? throw ScanBytes.Truncated();
        if (item.Tag == DicomTag.SequenceEnd) return null;
        return item.Tag == DicomTag.Item ? item : throw Damaged();
    }

    private uint ReadShort(ReadOnlySpan<byte> bytes) =>
        isBigEndian ? BinaryPrimitives.ReadUInt16BigEndian(bytes) : BinaryPrimitives.ReadUInt16LittleEndian(bytes);

    private uint ReadLong(ReadOnlySpan<byte> bytes) =>
        isBigEndian ? BinaryPrimitives.ReadUInt32BigEndian(bytes) : BinaryPrimitives.ReadUInt32LittleEndian(bytes);
}

/// <summary>The start of an element.</summary>
/// <param name="Tag">Its group and number.</param>
/// <param name="Type">Its value representation; null if that is implicit.</param>
/// <param name="Length">The bytes of its value, or <see cref="DicomParser.UndefinedLength"/>.</param>
internal readonly record struct DicomElement(DicomTag Tag, (char, char)? Type, uint Length);
