using System.Collections.Concurrent;

namespace Skein.Data;

/// <summary>
/// Decides per column whether 01/02/2024 starts with the day, from the first date in the table that allows only one order.
/// </summary>
internal sealed class DateOrders(Table table)
{
    private readonly ConcurrentDictionary<int, bool?> found = [];

    public bool? IsDayFirst(int column) => table.Options.DayFirst ?? found.GetOrAdd(column, Search);

    private bool? Search(int column)
    {
        foreach (RawBatch batch in table.ReadRaw([column]))
        {
            for (int row = 0; row < batch.Count; row++)
            {
                (double day, double month) = DateText.Parse(batch.Columns[0].TextOf(row));
                if (double.IsNaN(day) != double.IsNaN(month)) return double.IsNaN(month);
            }
        }

        return null;
    }
}
