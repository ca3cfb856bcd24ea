using Skein.ParameterServer.Optimizers;

namespace Skein.ParameterServer.Tables;

/// <summary>
/// The rows of an embedding table that one server holds, with an optimizer that knows only the rows of a push: rows that
/// have no gradient are not touched, and each row counts its own updates (lazy Adam; sparse Adagrad; a velocity decays
/// only when its row is pushed). Memory goes with the rows ever pushed. Not thread-safe.
/// </summary>
internal sealed class EmbeddingTable
{
    // Of a message.
    private const int MaxValuesAtOnce = 1 << 20;

    private readonly TableSpec table;
    private readonly UpdateRule rule;
    private readonly InitialRows initial;
    private readonly RowStore rows;
    private int[] places = [];
    private long pushes;

    public EmbeddingTable(TableSpec table, ServerOptimizerOptions options)
    {
        this.table = table;
        rule = new UpdateRule(options);
        initial = new InitialRows(table);
        rows = new RowStore(table.Dimension * (1 + rule.StateVectors));
    }

    /// <summary>The number of rows that were ever pushed.</summary>
    public int StoredRows => rows.Count;

    /// <summary>Copies rows, one after the other. Stores nothing; an id may come more than once.</summary>
    /// <exception cref="ArgumentException">The length does not fit, or there is no such row.</exception>
    public void Pull(ReadOnlySpan<long> ids, Span<float> destination)
    {
        Check(ids, destination.Length);
        for (int i = 0; i < ids.Length; i++)
        {
            Span<float> row = destination.Slice(i * table.Dimension, table.Dimension);
            if (rows.TryFind(ids[i], out int place)) rows.Values(place)[..table.Dimension].CopyTo(row);
            else initial.Fill(ids[i], row);
        }
    }

    /// <summary>Applies one update to each of the rows.</summary>
    /// <param name="ids">The rows; no id comes twice (<see cref="SparseRows.Combine"/> sees to that).</param>
    /// <param name="gradients">Their gradients, one after the other.</param>
    /// <param name="learningRate">The step size.</param>
    /// <exception cref="ArgumentException">
    /// The length does not fit, there is no such row, or an id comes twice; no row has changed.
    /// </exception>
    public void Push(ReadOnlySpan<long> ids, ReadOnlySpan<float> gradients, float learningRate)
    {
        Check(ids, gradients.Length);
        Locate(ids);
        int dimension = table.Dimension;
        for (int i = 0; i < ids.Length; i++)
        {
            Span<float> values = rows.Values(places[i]);
            long update = ++rows.Header(places[i]).Updates;
            rule.Apply(values[..dimension], gradients.Slice(i * dimension, dimension), values[dimension..], learningRate, update);
        }
    }

    /// <summary>The values that are stored of a row.</summary>
    public int RowLength => table.Dimension * (1 + rule.StateVectors);

    /// <summary>Returns some stored rows in the order in which they came; none if there are no more.</summary>
    /// <param name="from">How many come before them.</param>
    public UpdatedRows Read(long from)
    {
        int first = (int)Math.Clamp(from, 0, rows.Count);
        int count = Math.Min(rows.Count - first, Math.Max(1, MaxValuesAtOnce / RowLength));
        var stored = new UpdatedRows(new long[count], new long[count], new float[(long)count * RowLength]);
        for (int i = 0; i < count; i++)
        {
            ref RowHeader header = ref rows.Header(first + i);
            (stored.Ids[i], stored.Updates[i]) = (header.Id, header.Updates);
            rows.Values(first + i).CopyTo(stored.Values.AsSpan(i * RowLength));
        }

        return stored;
    }

    /// <summary>Puts rows into the place of those that there are.</summary>
    /// <exception cref="ArgumentException">There is no such row; nothing has changed.</exception>
    public void Write(UpdatedRows stored)
    {
        Check(stored.Ids, stored.Ids.Length * table.Dimension);
        for (int i = 0; i < stored.Ids.Length; i++)
        {
            if (!rows.TryFind(stored.Ids[i], out int place)) place = rows.Add(stored.Ids[i]);
            rows.Header(place).Updates = stored.Updates[i];
            stored.Values.AsSpan(i * RowLength, RowLength).CopyTo(rows.Values(place));
        }
    }

    /// <summary>Finds where the rows lie, and stores those that are new as they were pulled.</summary>
    private void Locate(ReadOnlySpan<long> ids)
    {
        if (places.Length < ids.Length) places = new int[Math.Max(ids.Length, 2 * places.Length)];
        pushes++;
        for (int i = 0; i < ids.Length; i++)
        {
            if (!rows.TryFind(ids[i], out int place))
            {
                place = rows.Add(ids[i]);
                initial.Fill(ids[i], rows.Values(place)[..table.Dimension]);
            }

            ref RowHeader header = ref rows.Header(place);
            if (header.LastPush == pushes)
            {
                throw new ArgumentException(
                    $"row {ids[i]} of table '{table.Name}' appears twice in one push; combine the gradients of each row "
                    + "first", nameof(ids));
            }

            header.LastPush = pushes;
            places[i] = place;
        }
    }

    private void Check(ReadOnlySpan<long> ids, int values)
    {
        if (values != (long)ids.Length * table.Dimension)
        {
            throw new ArgumentException(
                $"got {values} values for {ids.Length} rows of table '{table.Name}', but each row has {table.Dimension}", nameof(values));
        }

        foreach (long id in ids)
        {
            if (id < 0 || id >= table.Rows)
                throw new ArgumentException($"table '{table.Name}' has no row {id}; it has rows 0 to {table.Rows - 1}", nameof(ids));
        }
    }
}
