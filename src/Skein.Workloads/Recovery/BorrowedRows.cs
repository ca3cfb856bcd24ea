using Microsoft.Win32.SafeHandles;
using Skein.Core.Platform;

namespace Skein.Workloads.Recovery;

/// <summary>
/// Rows of other ranks that this rank trains on. They are kept in a deleted file, so the page cache holds them while there is room, and no
/// memory budget changes. Reading is thread-safe.
/// </summary>
internal sealed class BorrowedRows : IBorrowedRows, IDisposable
{
    private readonly RowSpan[] spans;
    private readonly int rowBytes;
    private readonly SafeFileHandle? file;

    /// <summary>Reserves the disk space for the rows.</summary>
    /// <exception cref="IOException">The folder has no room.</exception>
    private BorrowedRows(RowSpan[] spans, int rowBytes, string folder)
    {
        this.spans = spans;
        this.rowBytes = rowBytes;
        if (spans.Length == 0) return;
        SystemFiles.Current.CreatePrivateDirectory(folder);
        string path = Path.Combine(folder, Path.GetRandomFileName());
        long bytes = spans.Sum(static span => (long)span.Count) * rowBytes;
        file = File.OpenHandle(path, FileMode.CreateNew, FileAccess.ReadWrite, FileShare.Delete, FileOptions.RandomAccess, bytes);
        File.Delete(path);
    }

    public IReadOnlyList<RowSpan> Spans => spans;

    public bool IsEmpty => spans.Length == 0;

    /// <summary>Returns room for the rows if every rank has it, and otherwise null, which rank 0 reports. Collective.</summary>
    public static BorrowedRows? Reserve(RowSpan[] wanted, int rowBytes, string folder, ReadingGroup peers, Action<string> report)
    {
        BorrowedRows? room = null;
        string? problem = null;
        try
        {
            room = new BorrowedRows(wanted, rowBytes, folder);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            problem = $"rank {peers.Rank} cannot store further rows in {folder} ({error.Message})";
        }

        string?[] problems = peers.AllGather(problem);
        if (problems.OfType<string>().FirstOrDefault() is not { } first) return room;
        room?.Dispose();
        if (peers.Rank == 0) report($"{first}: set XDG_CACHE_HOME to a larger disk");
        return null;
    }

    public bool Contains(long row) => FindOffset(row) >= 0;

    /// <summary>Stores consecutive rows of one span.</summary>
    public void Write(int first, byte[] rows) => RandomAccess.Write(file!, rows, FindOffset(first));

    /// <summary>Reads consecutive rows of one span.</summary>
    public void Read(long first, Span<byte> rows)
    {
        for (long offset = FindOffset(first); !rows.IsEmpty;)
        {
            int read = RandomAccess.Read(file!, rows, offset);
            if (read == 0) throw new IOException("the file of the rows that moved to this worker was truncated: rerun with --resume");
            rows = rows[read..];
            offset += read;
        }
    }

    public void Dispose() => file?.Dispose();

    private long FindOffset(long row)
    {
        long before = 0;
        foreach (RowSpan span in spans)
        {
            if (span.Contains((int)row)) return (before + row - span.First) * rowBytes;
            before += span.Count;
        }

        return -1;
    }
}
