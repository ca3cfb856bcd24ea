namespace Skein.Data.Images.Streamed;

/// <summary>An entry of a rank's index.</summary>
/// <param name="part">The part that holds the image.</param>
/// <param name="number">Its position among the images of that part.</param>
/// <param name="offset">The position of its bytes in its file.</param>
/// <param name="length">The number of those bytes.</param>
/// <param name="fingerprint">A hash of its length and its last bytes: equal for identical files, and seldom for others.</param>
internal sealed class IndexedImage(ImagePart part, int number, long offset, int length, ulong fingerprint)
{
    public ImagePart Part => part;

    public int Number => number;

    public long Offset => offset;

    public int Length => length;

    public ulong Fingerprint => fingerprint;

    /// <summary>Null if it has none.</summary>
    public string? Label { get; set; }

    /// <inheritdoc cref="ImageEntry.Group"/>
    public ulong Group { get; set; }

    /// <inheritdoc cref="ImageEntry.Origin"/>
    public ulong Origin { get; set; }

    /// <summary>The position of its bytes in the <see cref="ImageSpool"/>; negative if they are not there.</summary>
    public long SpoolOffset { get; set; } = -1;

    public bool IsSpooled => SpoolOffset >= 0;

    /// <summary>Whether indexing could open it, and it is neither empty nor too large.</summary>
    public bool WasReadable => length is > 0 and <= ImageDecoder.MaxBytes;

    public byte[] Read() => part.Read(this);

    public string FindPath() => part.FindPath(this);

    /// <summary>Returns it in the form whose errors name it, optionally with another way to read it.</summary>
    public ImageEntry ToEntry(Func<byte[]>? read = null) => new(FindPath(), Label, read ?? Read)
    {
        RefusesScan = !part.Access.ReadsScans,
        RefusesNewCodecs = part.Access.RefusesNewCodecs,
    };
}
