using System.Buffers.Binary;

namespace Skein.Data.Images.Volumes;

/// <summary>Recognizes DICOM and NIfTI by their content, and opens them. Every stream must be seekable, and at its start.</summary>
internal static class ScanFormats
{
    /// <summary>The bytes that decide a file's format: DICOM's preamble and its magic number.</summary>
    public const int HeadBytes = 132;

    public static byte[] ReadHead(Stream file)
    {
        Span<byte> head = stackalloc byte[HeadBytes];
        int count = file.ReadAtLeast(head, head.Length, throwOnEndOfStream: false);
        if (file.CanSeek) file.Position = 0;
        return head[..count].ToArray();
    }

    // A JPEG file stays one whatever its bytes after 128, so the frames of a DICOM file cannot nest.
    public static bool IsScan(ReadOnlySpan<byte> head) =>
        head is not [0xFF, 0xD8, ..] && (IsDicom(head) || IsGzip(head) || FindNiftiHeaderBytes(head) > 0);

    public static bool HasPreamble(ReadOnlySpan<byte> head) => head.Length >= HeadBytes && head[..HeadBytes].EndsWith("DICM"u8);

    // Older files begin with their first element, whose tag is followed by its type or by a short length.
    public static bool IsDicom(ReadOnlySpan<byte> head) => HasPreamble(head) || head is [2 or 8, 0, <= 0x16, 0, > 0, _, _, 0, ..];

    public static bool IsGzip(ReadOnlySpan<byte> head) => head is [0x1F, 0x8B, ..];

    /// <summary>Returns the length with which a NIfTI header begins, in either byte order; 0 for other content.</summary>
    public static int FindNiftiHeaderBytes(ReadOnlySpan<byte> head)
    {
        if (head.Length < sizeof(int)) return 0;
        int length = head[0] == 0 ? BinaryPrimitives.ReadInt32BigEndian(head) : BinaryPrimitives.ReadInt32LittleEndian(head);
        return length is NiftiHeader.Version1Bytes or NiftiHeader.Version2Bytes ? length : 0;
    }

    /// <summary>Returns the size from the header; null for another format.</summary>
    /// <exception cref="InvalidDataException">The scan is damaged, unsupported or too large.</exception>
    public static (int Slices, int Height, int Width)? Measure(Stream file)
    {
        byte[] head = ReadHead(file);
        if (!IsScan(head)) return null;
        return IsDicom(head) ? DicomFile.ReadHeader(file).Size : NiftiVolume.Measure(file);
    }

    /// <summary>Reads a scan, which may be the mask of an image; returns null for another format.</summary>
    /// <inheritdoc cref="Measure" path="/exception"/>
    public static ImageVolume? Open(Stream file, ImageVolume? masked = null)
    {
        byte[] head = ReadHead(file);
        if (!IsScan(head)) return null;
        return IsDicom(head) ? new DicomVolume(DicomFile.ReadFrames(file)) : NiftiVolume.Read(file, masked);
    }
}
