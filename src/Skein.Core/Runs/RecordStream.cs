using System.Buffers;

namespace Skein.Core.Runs;

/// <summary>
/// A file of metrics, events or log lines whose writes never throw. While the file cannot be opened or written, records wait in memory,
/// and those beyond <see cref="MaxWaitingBytes"/> are dropped. Each write must consist of whole records. Thread-safe.
/// </summary>
internal sealed class RecordStream : WriteOnlyStream
{
    /// <summary>About two hours of metrics at a step a second.</summary>
    public const int MaxWaitingBytes = 4 << 20;

    private readonly Lock gate = new();
    private readonly ArrayBufferWriter<byte> waiting = new();
    private readonly Func<Stream> open;
    private readonly Action<Exception> warn;
    private Stream? file;
    private long written;
    private bool hasWarned;
    private bool isDisposed;

    /// <param name="open">Opens the file at its end, without a buffer. It is called until it succeeds.</param>
    /// <param name="warn">Receives the first failure; null for <see cref="RecordFailure.Warn"/>.</param>
    public RecordStream(Func<Stream> open, Action<Exception>? warn = null)
    {
        this.open = open;
        this.warn = warn ?? RecordFailure.Warn;
        Flush();
    }

    /// <summary>The bytes that may wait for a <see cref="Flush"/>. By default, every record is written at once.</summary>
    public int BufferBytes { get; init; }

    public override long Length => written;

    public override void Write(ReadOnlySpan<byte> buffer)
    {
        lock (gate)
        {
            if (waiting.WrittenCount >= MaxWaitingBytes) Flush();
            if (waiting.WrittenCount >= MaxWaitingBytes) return;
            waiting.Write(buffer);
            if (waiting.WrittenCount >= BufferBytes) Flush();
        }
    }

    public override void Flush()
    {
        lock (gate)
        {
            if (isDisposed) return;
            try
            {
                file ??= open();
                if (file.CanSeek) written = file.Position;
                file.Write(waiting.WrittenSpan);
                written += waiting.WrittenCount;
                waiting.ResetWrittenCount();
            }
            catch (Exception error) when (RecordFailure.Matches(error))
            {
                RemovePartialWrite();
                if (!hasWarned) warn(error);
                hasWarned = true;
            }
        }
    }

    protected override void Dispose(bool disposing)
    {
        lock (gate)
        {
            Flush();
            isDisposed = true;
            file?.Dispose();
        }

        base.Dispose(disposing);
    }

    // TensorBoard stops reading at half a record, and most readers of JSON lines fail at half a line.
    private void RemovePartialWrite()
    {
        if (file is not { CanSeek: true }) return;
        try
        {
            file.Position = written;
            file.SetLength(written);
        }
        catch (Exception error) when (RecordFailure.Matches(error))
        {
            // The next write covers the same bytes.
        }
    }
}
