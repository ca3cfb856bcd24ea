using Skein.Core;
using Skein.Core.Files;
using Skein.Core.Runs;

namespace Skein.Training.Recording;

/// <summary>
/// A rank's metrics file in a program that may write that file itself. Lines are held back until the program's own callbacks have seen a
/// step, and are discarded from the moment that the program opens or changes the file. The file is never kept open. Thread-safe.
/// </summary>
/// <param name="run">The run directory.</param>
/// <param name="rank">The launch rank; null for the first rank.</param>
/// <param name="appends">Whether the lines of the previous run are kept.</param>
internal sealed class SharedMetricsFile(RunWriter run, int? rank, bool appends) : WriteOnlyStream
{
    private readonly Lock gate = new();
    private readonly string name = rank is { } number ? RunFiles.RankMetrics(number) : RunFiles.Metrics;
    private readonly MemoryStream held = new();
    private bool isReleased;
    private bool isForeign;
    private long expected = -1;

    public override long Length => appends || expected >= 0 ? CurrentLength : 0;

    /// <summary>Whether the program writes the file itself.</summary>
    public bool IsForeign
    {
        get
        {
            lock (gate) return isForeign;
        }
    }

    private long CurrentLength => new FileInfo(run.PathOf(name)) is { Exists: true } file ? file.Length : 0;

    /// <summary>Holds lines back until <see cref="Release"/>.</summary>
    public void Hold()
    {
        lock (gate) isReleased = false;
    }

    /// <summary>Finds out who writes the file, and writes the lines held back unless it is the program.</summary>
    public void Release()
    {
        lock (gate)
        {
            if (isReleased) return;
            isReleased = true;
            isForeign |= ProgramFiles.IsOpen(run.PathOf(name))
                || (rank is null && ProgramFiles.IsOpen(run.PathOf(RunFiles.RankMetrics(0))));
            if (!isForeign && expected < 0) Open();
            Append(held.GetBuffer().AsSpan(0, (int)held.Length));
            held.SetLength(0);
        }
    }

    public override void Write(ReadOnlySpan<byte> buffer)
    {
        lock (gate)
        {
            if (isReleased) Append(buffer);
            else held.Write(buffer);
        }
    }

    public override void Flush() { }

    protected override void Dispose(bool disposing)
    {
        if (disposing) held.Dispose();
        base.Dispose(disposing);
    }

    private void Open()
    {
        // Only Skein's own lines have phase times.
        isForeign = CurrentLength > 0
            && !BoundedFile.ReadLines(run.PathOf(name)).First().Contains("\"step_seconds\"", StringComparison.Ordinal);
        if (isForeign) return;
        using FileStream file = run.OpenMetrics(name, appends);
        expected = file.Length;
    }

    private void Append(ReadOnlySpan<byte> lines)
    {
        if (isForeign || lines.IsEmpty) return;
        isForeign = CurrentLength != expected;
        if (isForeign) return;
        try
        {
            DurableFile.AppendBytes(run.PathOf(name), lines);
            expected += lines.Length;
        }
        catch (IOException) when (CurrentLength > expected)
        {
            // Half a line on a full disk would pass for the program's own writing, and end the recording for good.
            using var file = new FileStream(run.PathOf(name), FileMode.Open, FileAccess.Write, FileShare.ReadWrite | FileShare.Delete);
            file.SetLength(expected);
            throw;
        }
    }
}
