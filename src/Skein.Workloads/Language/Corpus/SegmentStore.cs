using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Microsoft.Win32.SafeHandles;
using Skein.Core.Numerics;

namespace Skein.Workloads.Language.Corpus;

/// <summary>
/// A stretch of a corpus. Its cache entry has its values, its <see cref="TokenRecord"/>s, its summary, this description, and the CRC-32C of
/// those last three.
/// </summary>
/// <param name="Rank">The rank that tokenized it.</param>
/// <param name="Number">Its index among that rank's segments.</param>
/// <param name="ValueBytes">The size of its values.</param>
/// <param name="Records">The number of its sequences or passages.</param>
/// <param name="SummaryBytes">The size of its <see cref="CachedSegment.Summary"/>.</param>
/// <param name="Checksum">The CRC-32C of its values.</param>
/// <param name="Source">The index of its tokens' folder in the <see cref="SourceFolders"/>.</param>
/// <param name="Digest">Identifies its <see cref="SegmentText"/> and its tokenizer.</param>
internal readonly record struct Segment(
    int Rank, int Number, int ValueBytes, int Records, int SummaryBytes, uint Checksum, int Source, Guid Digest)
{
    /// <summary>The size of the description and the checksum that end an entry.</summary>
    public static int TrailerBytes => Unsafe.SizeOf<Segment>() + sizeof(uint);

    public int CountBytes() => ValueBytes + (Records * Unsafe.SizeOf<TokenRecord>()) + SummaryBytes + TrailerBytes;
}

/// <summary>A segment that need not be tokenized again.</summary>
/// <param name="Segment">Its description.</param>
/// <param name="Summary">The counts and the findings of its rows, as JSON; empty for plain text.</param>
internal sealed record CachedSegment(Segment Segment, byte[] Summary);

/// <summary>Describes one sequence, whose values are its tokens and then a label; or a passage of plain text, without one.</summary>
/// <param name="Length">The number of tokens.</param>
/// <param name="Tag">An example's number of learned tokens, a classifier's role of the row, or 1 if a passage starts a document.</param>
/// <param name="Checksum">Its part of the checksum of a dataset.</param>
/// <param name="RowHash">A hash of the row or the passage; 0 for the later windows of a document.</param>
/// <param name="Group">The hash of the example's group; 0 if it has none.</param>
[StructLayout(LayoutKind.Sequential, Pack = 4)]
internal readonly record struct TokenRecord(int Length, int Tag, uint Checksum, ulong RowHash, ulong Group = 0);

/// <summary>
/// The segments of a corpus that this process has open. They are read through the operating system's page cache, which the ranks of a host
/// share and which yields to memory limits. Reading is thread-safe.
/// </summary>
/// <param name="cache">The cache.</param>
/// <param name="isCached">False keeps the segments in memory.</param>
internal sealed class SegmentStore(DataCache cache, bool isCached)
{
    // A small corpus needs no writable cache.
    private const long MaxUncachedBytes = 256 << 20;

    private readonly Dictionary<Segment, (FileStream File, SafeFileHandle Handle)> files = [];
    private readonly Dictionary<Segment, byte[]> uncached = [];
    private long uncachedBytes;

    // Entries are opened for random access, so the system does not read ahead, and only large reads are fast.
    private byte[] Buffer => field ??= new byte[1 << 20];

    /// <summary>Opens a segment, which keeps it from being evicted. Returns false if it is absent or damaged.</summary>
    public bool TryOpen(Segment segment)
    {
        if (files.ContainsKey(segment) || uncached.ContainsKey(segment)) return true;
        if (!isCached || cache.Find(KeyOf(segment.Digest)) is not { } file) return false;
        bool isIntact = IsIntact(file, segment);
        if (isIntact) files[segment] = (file, file.SafeFileHandle);
        else file.Dispose();
        return isIntact;
    }

    /// <summary>Opens the segment with a digest, as it was first written. Returns null if it is absent or damaged.</summary>
    public CachedSegment? Find(Guid digest)
    {
        Span<byte> trailer = stackalloc byte[Segment.TrailerBytes];
        using FileStream? file = isCached ? cache.Find(KeyOf(digest)) : null;
        if (file is null || file.Length < trailer.Length) return null;
        file.Position = file.Length - trailer.Length;
        file.ReadExactly(trailer);
        Segment segment = MemoryMarshal.Read<Segment>(trailer);
        if (segment.Digest != digest || !TryOpen(segment)) return null;

        var summary = new byte[segment.SummaryBytes];
        Read(segment, segment.CountBytes() - trailer.Length - summary.Length, summary);
        return new(segment, summary);
    }

    /// <summary>Stores a segment, unless another process with the same cache has.</summary>
    /// <exception cref="IOException">The cache has no room.</exception>
    public void Add(Segment segment, ReadOnlyMemory<byte> content)
    {
        if (isCached && TryCache(segment, content)) return;
        uncached[segment] = content.ToArray();
        uncachedBytes += content.Length;
    }

    /// <summary>Closes a segment, which the cache may then evict.</summary>
    public void Close(Segment segment)
    {
        if (files.Remove(segment, out var entry)) entry.File.Dispose();
        if (uncached.Remove(segment, out byte[]? content)) uncachedBytes -= content.Length;
    }

    /// <summary>Closes all segments but those of a corpus.</summary>
    public void CloseOthers(Segment[] kept)
    {
        foreach (Segment segment in files.Keys.Except(kept).ToArray()) Close(segment);
    }

    /// <summary>Reads a part of an open segment.</summary>
    public void Read(Segment segment, int offset, Span<byte> bytes)
    {
        if (uncached.TryGetValue(segment, out byte[]? content))
        {
            content.AsSpan(offset, bytes.Length).CopyTo(bytes);
            return;
        }

        (FileStream file, SafeFileHandle handle) = files[segment];
        for (int done = 0; done < bytes.Length;)
        {
            int read = RandomAccess.Read(handle, bytes[done..], offset + done);
            if (read == 0) throw new IOException($"the cached tokens in {file.Name} were truncated during training: rerun with --resume");
            done += read;
        }
    }

    private static string KeyOf(Guid digest) => $"tokens of text {digest}";

    // Checking on first use would be too late: only during the preparation can the ranks tokenize a segment again.
    private bool IsIntact(FileStream file, Segment segment)
    {
        try
        {
            if (file.Length != segment.CountBytes()) return false;
            uint ofValues = ComputeChecksum(file, end: segment.ValueBytes);
            uint ofRest = ComputeChecksum(file, end: file.Length - sizeof(uint));
            file.ReadExactly(Buffer, 0, sizeof(uint));
            return ofValues == segment.Checksum && ofRest == BitConverter.ToUInt32(Buffer);
        }
        catch (IOException)
        {
            return false;
        }
    }

    private uint ComputeChecksum(FileStream file, long end)
    {
        uint checksum = 0;
        while (file.Position < end)
        {
            Span<byte> bytes = Buffer.AsSpan(0, (int)Math.Min(Buffer.Length, end - file.Position));
            file.ReadExactly(bytes);
            checksum = Crc32C.Of(bytes, checksum);
        }

        return checksum;
    }

    private bool TryCache(Segment segment, ReadOnlyMemory<byte> content)
    {
        using IDisposable? reservation = cache.Reserve(KeyOf(segment.Digest));
        if (TryOpen(segment)) return true;
        try
        {
            FileStream file = cache.Add(KeyOf(segment.Digest), content.Length, entry => entry.Write(content.Span));
            files[segment] = (file, file.SafeFileHandle);
            return true;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            if (uncachedBytes + content.Length <= MaxUncachedBytes) return false;
            throw new IOException($"the corpus's tokens are too many for memory, and cannot be cached: {error.Message}", error);
        }
    }
}
