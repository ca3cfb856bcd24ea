using Skein.Data;
using Skein.Data.Records;

namespace Skein.Jobs;

/// <summary>A program's function from rows to records, as one from batches to batches.</summary>
internal interface IRecordFunction
{
    IReadOnlyList<ColumnSpec> Inputs { get; }

    IReadOnlyList<ColumnSpec> Outputs { get; }

    /// <summary>The types and names of the output's members.</summary>
    string Signature { get; }

    /// <summary>Identifies the build of the function's assembly.</summary>
    Guid Build { get; }

    /// <summary>Maps one part lazily for the Parquet writer, and adds its counts to the receipt.</summary>
    IEnumerable<Column[]> Apply(IEnumerable<MapBatch> batches, PartReceipt receipt, bool skipsBadRows, CancellationToken token);
}

/// <inheritdoc cref="IRecordFunction"/>
internal sealed class RecordFunction<TRow, TResult>(Func<TRow, IEnumerable<TResult>> function) : IRecordFunction
{
    // Keeps each column off the large object heap.
    private const int BatchRecords = 4096;

    private readonly RecordReader<TRow> reader = new();
    private readonly RecordColumns<TResult> writer = new();

    public IReadOnlyList<ColumnSpec> Inputs => reader.Columns;

    public IReadOnlyList<ColumnSpec> Outputs => writer.Columns;

    public string Signature => writer.Signature;

    // A compiled expression has no assembly of its own.
    public Guid Build => (function.Method.DeclaringType ?? typeof(TResult)).Module.ModuleVersionId;

    public IEnumerable<Column[]> Apply(IEnumerable<MapBatch> batches, PartReceipt receipt, bool skipsBadRows, CancellationToken token)
    {
        using var cursor = new Cursor { Arrays = writer.Allocate(BatchRecords) };
        foreach (MapBatch batch in batches)
        {
            cursor.Row = 0;
            cursor.Misfits = 0;
            while (cursor.Row < batch.Rows.RowCount)
            {
                Advance(cursor, batch, skipsBadRows, token);
                if (cursor.Stored < BatchRecords) continue;
                yield return Take();
                if (Outputs.Count > ParquetOutput.WideColumns) cursor.Arrays = writer.Allocate(BatchRecords);
                cursor.Stored = 0;
            }

            receipt.Rows += batch.Rows.RowCount - cursor.Misfits;
            receipt.SkippedRows += batch.Rows.SkippedRows + cursor.Misfits;
        }

        yield return Take();

        Column[] Take()
        {
            receipt.Records += cursor.Stored;
            return writer.ToColumns(cursor.Arrays, cursor.Stored);
        }
    }

    private void Advance(Cursor cursor, MapBatch batch, bool skipsBadRows, CancellationToken token)
    {
        try
        {
            Fill(cursor, batch, token);
        }
        catch (MisfitException error)
        {
            if (!skipsBadRows) throw BatchConverter.BadRow($"{batch.Rows.Locate(cursor.Row)}, {error.Message}");
            cursor.Misfits++;
            cursor.Row++;
        }
        // The function's own timeout is a failure of its row.
        catch (Exception error) when (error is not OperationCanceledException || !token.IsCancellationRequested)
        {
            throw new JobFailedException(
                $"{batch.Rows.Locate(cursor.Row)}: the function failed with {error.GetType().Name}: {error.Message}", error);
        }
    }

    /// <summary>Stores records until the batch ends or the arrays are full, which may be in the middle of a row's records.</summary>
    private void Fill(Cursor cursor, MapBatch batch, CancellationToken token)
    {
        for (; cursor.Row < batch.Rows.RowCount; cursor.Row++)
        {
            token.ThrowIfCancellationRequested();
            if (cursor.Records is null)
            {
                IEnumerable<TResult> records = function(reader.Create(batch.Cells, cursor.Row)) ?? throw NullResult();
                if (records is IList<TResult> list && TryStoreAll(cursor, list)) continue;
                cursor.Records = records.GetEnumerator();
            }

            while (cursor.Records.MoveNext())
            {
                writer.Store(cursor.Records.Current ?? throw NullResult(), cursor.Arrays, cursor.Stored++);
                if (cursor.Stored == BatchRecords) return;
            }

            cursor.Records.Dispose();
            cursor.Records = null;
        }
    }

    // Most functions return a short list, which needs no enumerator.
    private bool TryStoreAll(Cursor cursor, IList<TResult> records)
    {
        int count = records.Count;
        if (count >= BatchRecords - cursor.Stored) return false;
        for (int at = 0; at < count; at++) writer.Store(records[at] ?? throw NullResult(), cursor.Arrays, cursor.Stored++);
        return true;
    }

    private static InvalidOperationException NullResult() => new("it returned null; to drop a row, return []");

    private sealed class Cursor : IDisposable
    {
        public required Array[] Arrays { get; set; }

        public int Stored { get; set; }

        public int Row { get; set; }

        public int Misfits { get; set; }

        /// <summary>The remaining records of the row; null before the function is called for it.</summary>
        public IEnumerator<TResult>? Records { get; set; }

        public void Dispose() => Records?.Dispose();
    }
}
