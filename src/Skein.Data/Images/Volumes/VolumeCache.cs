using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Skein.Data.Tables;

namespace Skein.Data.Images.Volumes;

/// <summary>
/// Keeps results about one large scan in the <see cref="DataCache"/>, so that other ranks, resumes and exports need not decode it. An
/// entry that is absent, damaged or cannot be written only costs time.
/// </summary>
internal sealed class VolumeCache
{
    // A smaller scan is decoded about as fast as its entries are written.
    private const int FewestVoxels = 1 << 21;

    private static readonly string Build = $"{typeof(VolumeCache).Module.ModuleVersionId} {typeof(PixelRange).Module.ModuleVersionId}";

    private readonly string? identity;

    /// <param name="size">The scan's size.</param>
    /// <param name="sources">The images on which the results depend.</param>
    public VolumeCache(VolumeSize size, params ImageEntry[] sources)
    {
        // A newer run may have stored results about a scan that this one must skip.
        if (sources.Any(static source => source is { RefusesNewCodecs: true, IsDicom: true })) return;
        if (size.Voxels < FewestVoxels) return;
        ImageEntry[] entries = [.. sources.SelectMany(static source => source.Files)];
        DataFile[] files = Array.ConvertAll(entries, static entry => entry.DescribeFile());
        if (files.Any(static file => file.Version == "" || file.Length == 0)) return;
        identity = string.Join('\n', entries.Zip(files, Identify).Prepend(Build));

        // A local version includes the full path, however the user has spelled it.
        static string Identify(ImageEntry entry, DataFile file) =>
            $"{(entry.Stored is null && entry.Path == entry.File ? "" : entry.Path)} {entry.Label} {file.Length} {file.Version}";
    }

    public bool IsUsed => identity is not null;

    /// <inheritdoc cref="GetArray"/>
    public T Get<T>(string name, Func<T> compute) where T : unmanaged => GetArray<T>(name, () => [compute()])[0];

    /// <summary>Reads a result, or computes and stores it. Its name must include every setting that changes it.</summary>
    public T[] GetArray<T>(string name, Func<T[]> compute)
        where T : unmanaged
    {
        if (!IsUsed) return compute();
        string key = $"{identity}\n{name}";
        if (TryRead<T>(key) is { } known) return known;
        using IDisposable? reservation = DataCache.Default.Reserve(key);
        if (TryRead<T>(key) is { } ofOtherRank) return ofOtherRank;
        T[] values = compute();
        TryWrite(key, values);
        return values;
    }

    private static unsafe T[]? TryRead<T>(string key)
        where T : unmanaged
    {
        using FileStream? entry = DataCache.Default.Find(key);
        if (entry is not { Length: > SHA256.HashSizeInBytes and <= ScanBytes.MaxBytes }) return null;
        Span<byte> hash = stackalloc byte[SHA256.HashSizeInBytes];
        var values = new T[(entry.Length - hash.Length) / sizeof(T)];
        Span<byte> content = MemoryMarshal.AsBytes(values.AsSpan());
        entry.ReadExactly(hash);
        entry.ReadExactly(content);
        return hash.SequenceEqual(SHA256.HashData(content)) ? values : null;
    }

    private static unsafe void TryWrite<T>(string key, T[] values)
        where T : unmanaged
    {
        long length = SHA256.HashSizeInBytes + (values.LongLength * sizeof(T));
        try
        {
            if (length <= ScanBytes.MaxBytes) DataCache.Default.Add(key, length, Write).Dispose();
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The cache is full or read-only.
        }

        void Write(FileStream entry)
        {
            ReadOnlySpan<byte> content = MemoryMarshal.AsBytes(values.AsSpan());
            entry.Write(SHA256.HashData(content));
            entry.Write(content);
        }
    }
}
