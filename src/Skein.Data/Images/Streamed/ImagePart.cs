using System.Security.Cryptography;
using Skein.Core.Numerics;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Images.Streamed;

/// <summary>The unit that a rank owns and indexes: a shard, or some files of a folder. Thread-safe once it is indexed.</summary>
internal abstract class ImagePart
{
    private const int TailBytes = 64;

    /// <summary>The remote objects that hold its images.</summary>
    public abstract IEnumerable<RemoteObject> Objects { get; }

    /// <summary>Whether an image is named like the mask of another one. Known after <see cref="Index"/>.</summary>
    public bool HasMaskNames { get; private set; }

    /// <summary>Whether such a name ends like <c>7_mask.png</c>.</summary>
    public bool HasMaskSuffixes { get; private set; }

    /// <summary>Whether it has DICOM or NIfTI files. Known after <see cref="Index"/>.</summary>
    public bool HasScans { get; private set; }

    /// <summary>The bytes of the images that it holds in memory. Known after <see cref="Index"/>.</summary>
    public virtual long HeldBytes => 0;

    public ImageAccess Access { get; private set; } = null!;

    /// <summary>Lists its images in order, and decodes none. Call it once, before reading.</summary>
    /// <exception cref="InvalidDataException">A shard is truncated or damaged.</exception>
    public IndexedImage[] Index(ImageAccess access, string? groupColumn)
    {
        Access = access;
        return ListImages(groupColumn);
    }

    /// <summary>Returns the path of one of its images.</summary>
    public abstract string FindPath(IndexedImage image);

    /// <summary>Returns the path of the file that holds one of its images.</summary>
    public virtual string FindFile(IndexedImage image) => FindPath(image);

    /// <summary>Returns the encoded bytes of one of its images, and spools them if they were downloaded.</summary>
    /// <remarks>Images that are read one by one are mostly read again: the held-out ones, and the sample for the preprocessing.</remarks>
    public byte[] Read(IndexedImage image)
    {
        if (image.IsSpooled) return Access.Spool.Read(image);
        byte[] encoded = Fetch(image);
        if (!Holds(image) && encoded.Length == image.Length) Access.Spool.TryAdd(image, encoded);
        return encoded;
    }

    /// <summary>Reads the first of some ascending images, and those after it that the same request can fetch.</summary>
    public virtual byte[][] ReadRun(ReadOnlySpan<IndexedImage> images) => [Fetch(images[0])];

    /// <summary>Returns whether some bytes are those that an image had when it was indexed.</summary>
    public static bool Matches(IndexedImage image, ReadOnlySpan<byte> encoded) =>
        ComputeFingerprint(encoded.Length, encoded[Math.Max(0, encoded.Length - TailBytes)..]) == image.Fingerprint
        || ComputeFingerprint(encoded.Length, encoded) == image.Fingerprint;

    /// <summary>Returns the number of an image's last bytes that its <see cref="IndexedImage.Fingerprint"/> covers.</summary>
    /// <remarks>The end of a compressed image depends on its content, but that of a bitmap is only one of its rows.</remarks>
    protected static int MeasureTail(string name, long length)
    {
        if (length > ImageDecoder.MaxBytes) return 0;
        return (int)(name.EndsWith(".bmp", StringComparison.OrdinalIgnoreCase) ? length : Math.Min(length, TailBytes));
    }

    /// <summary>Records whether an image may be a mask or a scan, given its relative name and its class folder.</summary>
    protected void InspectName(string name, string? label)
    {
        HasScans |= Access.ReadsScans && ScanNames.IsScan(name);
        if (!ImageMasks.MayBeMask(name, label)) return;
        HasMaskNames = true;
        HasMaskSuffixes |= ImageMasks.HasSuffix(name);
    }

    /// <inheritdoc cref="Index"/>
    protected abstract IndexedImage[] ListImages(string? groupColumn);

    /// <summary>Reads one of its images from its file, unless it <see cref="Holds"/> the image.</summary>
    protected abstract byte[] Fetch(IndexedImage image);

    /// <summary>Returns whether one of its images is in memory.</summary>
    protected virtual bool Holds(IndexedImage image) => false;

    /// <summary>Creates the entry of an image, given the bytes that <see cref="MeasureTail"/> asks for.</summary>
    protected IndexedImage Describe(int number, long offset, long length, ReadOnlySpan<byte> tail) =>
        new(this, number, offset, (int)Math.Min(length, int.MaxValue), ComputeFingerprint(length, tail));

    private static ulong ComputeFingerprint(long length, ReadOnlySpan<byte> tail)
    {
        Span<byte> hash = stackalloc byte[SHA256.HashSizeInBytes];
        SHA256.HashData(tail, hash);
        return BitConverter.ToUInt64(hash) + SplitMix64.Hash((ulong)length);
    }
}
