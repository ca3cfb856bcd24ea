using System.Buffers;

namespace Skein.Hosting.Launching;

/// <summary>
/// Cuts a stream of bytes into lines. Of a line that is rewritten after a carriage return, as by a progress bar, it keeps only the last
/// version. Not thread-safe.
/// </summary>
internal sealed class LineSplitter
{
    // A program that never ends its line must not take all memory.
    internal const int MaximumLine = 1 << 20;

    private readonly ArrayBufferWriter<byte> pending = new();

    // Only the next byte tells whether a carriage return belongs to a line end.
    private bool isAfterReturn;

    /// <summary>The latest version of the line that has not ended yet. Valid until the next call.</summary>
    public ReadOnlySpan<byte> Unfinished => pending.WrittenSpan;

    /// <summary>Whether text has followed a carriage return in the <see cref="Unfinished"/> line.</summary>
    public bool IsRewritten { get; private set; }

    /// <summary>Calls <paramref name="onLine"/> with each line that <paramref name="bytes"/> completes, without its line end.</summary>
    public void Append(ReadOnlySpan<byte> bytes, Action<ReadOnlyMemory<byte>> onLine)
    {
        while (bytes.IndexOfAny((byte)'\r', (byte)'\n') is >= 0 and var end)
        {
            AppendText(bytes[..end], onLine);
            if (bytes[end] == '\n') Emit(onLine);
            else isAfterReturn = true;
            bytes = bytes[(end + 1)..];
        }

        AppendText(bytes, onLine);
    }

    /// <summary>Calls <paramref name="onLine"/> with what has come since the last line end, if anything.</summary>
    public void Flush(Action<ReadOnlyMemory<byte>> onLine)
    {
        if (pending.WrittenCount > 0) Emit(onLine);
    }

    private void AppendText(ReadOnlySpan<byte> text, Action<ReadOnlyMemory<byte>> onLine)
    {
        if (text.IsEmpty) return;
        if (isAfterReturn)
        {
            pending.ResetWrittenCount();
            isAfterReturn = false;
            IsRewritten = true;
        }

        while (text.Length > MaximumLine - pending.WrittenCount)
        {
            int room = MaximumLine - pending.WrittenCount;
            pending.Write(text[..room]);
            text = text[room..];
            Emit(onLine);
        }

        pending.Write(text);
    }

    private void Emit(Action<ReadOnlyMemory<byte>> onLine)
    {
        onLine(pending.WrittenMemory);
        pending.ResetWrittenCount();
        isAfterReturn = false;
        IsRewritten = false;
    }
}
