using Skein.Data;
using Skein.Data.Tables;
using Skein.Data.Tables.Records;
using Skein.Data.Tables.Writing;
using Skein.Jobs.Migrations;
using Skein.Preprocessing.Records;

namespace Skein.Jobs.Records.Mapping;

/// <summary>Consecutive rows, with one entry of <paramref name="Cells"/> for each member, and then for each kept column.</summary>
internal sealed record MapBatch(TableBatch Rows, MemberCells[] Cells);

/// <summary>Applies a function of <see cref="TableMapping"/>.</summary>
/// <param name="function">The program's own delegate, which is called unless it is asynchronous.</param>
/// <param name="callAsync">Calls it if it is; otherwise null.</param>
/// <param name="options">The map's options.</param>
internal sealed partial class RecordFunction<TRow, TResult>(
    Delegate function, Func<TRow, CancellationToken, Task<IEnumerable<TResult>>>? callAsync, MapOptions options) : IRecordFunction
{
    // Both keep a column off the large object heap.
    private const int BatchRecords = 4096, BatchBytes = 128 << 10;
    private const int DefaultConcurrentCalls = 8;

    private readonly Func<TRow, IEnumerable<TResult>>? call = function as Func<TRow, IEnumerable<TResult>>;
    private RecordReader<TRow> reader = null!;
    private RecordColumns<TResult> writer = new(ValueLoss.None, hasExactTypes: true);
    private ColumnSpec[] kept = [];

    public IReadOnlyList<ColumnSpec> Inputs { get; private set; } = [];

    public IReadOnlyList<ColumnSpec> Outputs { get; private set; } = [];

    public KeptType[] KeptTypes => KeptColumns.ListTypes(kept);

    public string Signature => writer.Signature;

    // A compiled expression has no assembly of its own.
    public Guid Build => (function.Method.DeclaringType ?? typeof(TResult)).Module.ModuleVersionId;

    public void Bind(Table table, MapManifest? stored, CancellationToken token)
    {
        ValueLoss rounding = options.AllowRounding switch
        {
            true => ValueLoss.All,
            false => ValueLoss.None,
            null => RoundingMap.FindAccepted(stored),
        };
        bool hasExactTypes = stored?.ExactTypes ?? true;
        if (rounding != writer.Rounding || !hasExactTypes) writer = new(rounding, hasExactTypes);
        reader = new(column => table.FindColumn(column) is not null);
        List<Notice> notices = [];
        if (reader.Unread is not [])
        {
            notices.Add(NoticeCode.UnusedColumn,
                $"{RecordMember.Describe(typeof(TRow))} does not read {string.Join(", ", reader.Unread)} from {table.Name}: give each a "
                + "setter and the name of a column, or mark it [NotMapped]");
        }

        kept = options.KeepColumns ? KeptColumns.Choose(table, writer.Columns, stored?.KeptTypes, notices, token) : [];
        Inputs = [.. reader.Columns, .. kept];
        Outputs = [.. kept, .. writer.Columns];
        if (table.Group.Rank > 0) return;
        foreach (Notice notice in ColumnNotices.Merge(notices)) JobHost.RaiseAlways(notice);
    }

    public IEnumerable<Column[]> Apply(IEnumerable<InputBatch> batches, PartReceipt receipt, bool skipsBadRows, CancellationToken token)
    {
        IEnumerable<MapBatch> members = batches.Select(ToMembers);
        using RowCalls<TRow, TResult>? calls =
            callAsync is null ? null : new(members, callAsync, reader, options.ConcurrentCalls ?? DefaultConcurrentCalls, token);
        using var cursor = new Cursor { Arrays = writer.Allocate(BatchRecords), Calls = calls };
        foreach (MapBatch batch in calls?.ReadBatches() ?? members)
        {
            cursor.Row = 0;
            cursor.Misfits = 0;
            while (cursor.Row < batch.Rows.RowCount)
            {
                Advance(cursor, batch, skipsBadRows, token);
                if (cursor.IsFull) yield return Take(cursor, batch.Cells, receipt);
            }

            // The kept cells are valid only until the next batch is read.
            if (kept is not [] && cursor.Stored > 0) yield return Take(cursor, batch.Cells, receipt);
            receipt.Rows += batch.Rows.RowCount - cursor.Misfits;
            receipt.SkippedRows += batch.Rows.SkippedRows + cursor.Misfits;
        }

        // A function that catches its cancellation may have returned a fallback for the last row.
        token.ThrowIfCancellationRequested();
        if (cursor.Stored > 0) yield return Take(cursor, [], receipt);
    }

    private MapBatch ToMembers(InputBatch batch)
    {
        var cells = new MemberCells[Inputs.Count];
        for (int at = 0; at < cells.Length; at++)
        {
            cells[at] = new(batch.Rows[at], batch.Stored[at], batch.StoredRows, writer.Rounding);
            // Asynchronous calls read the next batch before the last records of this one are stored.
            if (callAsync is not null && at >= reader.Columns.Count) cells[at] = cells[at].Detach(Inputs[at]);
        }

        return new(batch.Rows, cells);
    }

    private Column[] Take(Cursor cursor, MemberCells[] cells, PartReceipt receipt)
    {
        int[] rows = kept is [] ? [] : cursor.Sources[..cursor.Stored];
        IEnumerable<Column> copies = kept.Zip(cells[^kept.Length..], (column, source) => source.Copy(column, rows));
        Column[] columns = [.. copies, .. writer.ToColumns(cursor.Arrays, cursor.Stored)];
        if (cursor.Stored == BatchRecords && Outputs.Count > ParquetOutput.WideColumns) cursor.Arrays = writer.Allocate(BatchRecords);
        receipt.Records += cursor.Stored;
        cursor.Stored = 0;
        cursor.Bytes = 0;
        return columns;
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
        catch (UnstorableValueException error)
        {
            throw new InvalidDataException($"{batch.Rows.Locate(cursor.Row)}: {error.Message}");
        }
        catch (EarlyFailureException failure)
        {
            throw Failed(failure.Message, failure.InnerException!);
        }
        // The function's own timeout is a failure of its row.
        catch (Exception error) when (error is not OperationCanceledException || !token.IsCancellationRequested)
        {
            throw Failed(batch.Rows.Locate(cursor.Row), error);
        }

        static JobFailedException Failed(string place, Exception error) =>
            new($"{place}: the function failed with {error.GetType().Name}: {error.Message}", error);
    }

    /// <summary>Stores records until the batch ends or the arrays are full, which may be in the middle of a row's records.</summary>
    private void Fill(Cursor cursor, MapBatch batch, CancellationToken token)
    {
        for (; cursor.Row < batch.Rows.RowCount && !cursor.IsFull; cursor.Row++)
        {
            token.ThrowIfCancellationRequested();
            if (cursor.Records is null)
            {
                IEnumerable<TResult> records = Call(cursor, batch) ?? throw NullResult();
                // Most functions return one record or none, which needs no enumerator.
                if (records is IList<TResult> { Count: <= 1 and var count } list)
                {
                    if (count == 1) Store(cursor, batch, list[0]);
                    continue;
                }

                cursor.Records = records.GetEnumerator();
            }

            while (cursor.Records.MoveNext())
            {
                Store(cursor, batch, cursor.Records.Current);
                if (cursor.IsFull) return;
            }

            cursor.Records.Dispose();
            cursor.Records = null;
        }
    }

    private IEnumerable<TResult>? Call(Cursor cursor, MapBatch batch) =>
        cursor.Calls is { } calls ? calls.AwaitNext() : call!(reader.Create(batch.Cells, cursor.Row));

    private void Store(Cursor cursor, MapBatch batch, TResult record)
    {
        cursor.Bytes += writer.Store(record ?? throw NullResult(), cursor.Arrays, cursor.Stored);
        for (int at = 1; at <= kept.Length; at++) cursor.Bytes += batch.Cells[^at].EstimateBytes(cursor.Row);
        cursor.Sources[cursor.Stored++] = cursor.Row;
    }

    private static InvalidOperationException NullResult() => new("it returned null; to drop a row, return []");
}
