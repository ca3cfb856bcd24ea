using System.Collections.Concurrent;

namespace Skein.Data.Tables.Notation;

/// <summary>
/// Decides per column whether 01/02/2024 starts with the day, from the first date in the table that allows only one order.
/// </summary>
internal sealed class DateOrders(Table table)
{
    private readonly ConcurrentDictionary<int, bool?> found = [];

    public IReadOnlyDictionary<int, bool?> Settled => found;

    public bool? IsDayFirst(int column) => table.Options.DayFirst ?? found.GetOrAdd(column, Search);

    /// <summary>Records what a pass over the whole table has found, which saves the search.</summary>
    public void Settle(int column, bool? isDayFirst) => found[column] = isDayFirst;

    private bool? Search(int column)
    {
        if (table.Options.IsolatesRows) return null;
        foreach (RawBatch batch in table.ReadFromStart(column))
        {
            for (int row = 0; row < batch.Count; row++)
            {
                if (CellConverter.IsDayFirst(batch.Columns[0].TextOf(row)) is { } order) return order;
            }
        }

        return null;
    }
}
