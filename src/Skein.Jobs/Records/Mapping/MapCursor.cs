using Skein.Data;
using Skein.Data.Tables;
using Skein.Data.Tables.Formats;
using Skein.Data.Tables.Shares;

namespace Skein.Jobs.Records.Mapping;

/// <summary>
/// Reads the parts of one thread. Its file stays open between them, so a later part of a compressed file or of a Parquet row group
/// does not decode it from the start again. It cannot be used after an exception.
/// </summary>
internal sealed class MapCursor(MapInput input) : IDisposable
{
    private readonly BatchConverter converter = input.CreateConverter();
    private IEnumerator<RawBatch>? batches;
    private int openFile = -1;
    private long unreadLine;

    // The current batch, which covers the lines from firstLine to lastLine.
    private RawBatch? stored;
    private TableBatch? converted;
    private bool[]? isBad;
    private long firstLine;
    private long lastLine;

    /// <summary>Reads a part, and then records the <see cref="RowDigest"/> of its rows in the receipt.</summary>
    /// <exception cref="InvalidDataException">A row is bad, or a file has changed since it was listed.</exception>
    public IEnumerable<InputBatch> Read(MapPart part, PartReceipt receipt, CancellationToken token)
    {
        var digest = new RowDigest(converter.Indices.Length);
        foreach ((int file, long first, long end) in input.Lines.Split(part))
        {
            Seek(file, first);
            for (; stored is not null && firstLine < end; Advance())
            {
                token.ThrowIfCancellationRequested();
                if (lastLine >= first) yield return Select(stored, first, end, digest);
                if (lastLine >= end) break;
            }

            unreadLine = end;
            input.RefuseChange(file);
        }

        receipt.Input = digest.Finish();
    }

    /// <summary>Returns the <see cref="RowDigest"/> of a part.</summary>
    public string? Digest(MapPart part, CancellationToken token)
    {
        var receipt = new PartReceipt(Guid.Empty);
        foreach (InputBatch _ in Read(part, receipt, token)) continue;
        return receipt.Input;
    }

    public void Dispose() => batches?.Dispose();

    private void Seek(int file, long line)
    {
        FileBlock block = input.Indexes[file].FindBlock(line);
        bool isOnTheWay = file == openFile && unreadLine <= line && block.Line <= lastLine + 1;
        if (isOnTheWay) return;
        batches?.Dispose();
        batches = input.ReadFrom(file, block, line, converter.Indices).GetEnumerator();
        openFile = file;
        lastLine = block.Line - 1;
        Advance();
    }

    private void Advance()
    {
        converted = null;
        stored = batches!.MoveNext() ? batches.Current : null;
        if (stored is null) return;
        firstLine = Math.Max(stored.Part.Line, lastLine + 1);
        lastLine = stored.Count == 0 ? firstLine : stored.Places.NumberOf(stored.Count - 1);
    }

    private InputBatch Select(RawBatch batch, long first, long end, RowDigest digest)
    {
        TableBatch whole = converted ?? Convert(batch, end, isUnderWay: digest.Rows > 0);
        bool isWhole = isBad is null && first <= firstLine && lastLine < end;
        int[]? kept = null;
        TableBatch rows = isWhole ? whole : Cut(batch, whole, first, end, out kept);
        digest.Add(rows, batch.Columns, kept);
        return new(rows, batch.Columns, kept);
    }

    private TableBatch Convert(RawBatch batch, long end, bool isUnderWay)
    {
        try
        {
            converted = converter.Convert(batch);
            isBad = converted.RowCount < batch.Count ? converter.FindBadRows(batch) : null;
            return converted;
        }
        catch (InvalidDataException) when (isUnderWay && !converter.SkipsBadRows)
        {
            // A bad cell of a later part must not waste the calls of this one. The next part converts the batch again, and names the cell.
            return converter.ConvertStart(batch, CountBefore(batch, end));
        }
    }

    private TableBatch Cut(RawBatch batch, TableBatch whole, long first, long end, out int[] kept)
    {
        int start = CountBefore(batch, first);
        int count = CountBefore(batch, end) - start;
        kept = [.. Enumerable.Range(start, count).Where(row => isBad?[row] != true)];
        int goodBefore = isBad is null ? start : isBad.AsSpan(0, start).Count(false);
        int good = kept.Length;
        Column[] columns = [.. whole.Columns.Select(column => column.Slice(goodBefore, good))];
        // Malformed rows have no numbers, so they count in the part where their batch begins.
        int malformed = first <= firstLine ? batch.Skipped : 0;
        return new(columns, good, batch.Places.Take(kept), malformed + count - good);
    }

    private static int CountBefore(RawBatch batch, long line) => batch.Places.Numbers is { } numbers
        ? numbers.Count(number => number < line)
        : (int)Math.Clamp(line - batch.Places.First, 0, batch.Count);
}
