using Skein.Data.Anomalies;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Workloads.Anomalies;

/// <summary>Reads the machine and the time of week from raw rows [n, width]. Immutable.</summary>
internal sealed class RowContext
{
    /// <summary>A slot is a quarter of an hour, and the week starts on Thursday, as 1970 did.</summary>
    public const int DaySlots = 96, WeekSlots = 7 * DaySlots;

    // In slots. A reading that is a few seconds early, or rounded down, stays in its slot.
    private const float Tolerance = 0.02f, Latest = 1e7f;

    private readonly (int Source, int Ids)[] machine;
    private readonly (int Source, float Slots)? clock;

    /// <exception cref="InvalidDataException">The machine's columns have too many values.</exception>
    public RowContext(TablePreprocessor preprocessor)
    {
        ColumnEncoder[] columns = [.. preprocessor.Columns.Where(preprocessor.IsContext)];
        machine = [.. columns.OfType<CategoryEncoder>().Select(column => (preprocessor.OffsetOf(column), column.Values.Count + 1))];
        if (Array.Find(columns, static column => column is not CategoryEncoder) is { } time)
        {
            clock = (preprocessor.OffsetOf(time), (float)(DaySlots / DetectorContext.DayOf(time)));
        }

        double keys = machine.Aggregate(1.0, static (product, column) => product * column.Ids);
        Keys = keys <= DetectorContext.MaxCombinations ? (int)keys : throw new InvalidDataException(
            $"the group columns have {keys:N0} combinations, and the limit is {DetectorContext.MaxCombinations:N0}: join them into one");
    }

    /// <summary>The number of different keys; 1 without a machine.</summary>
    public int Keys { get; }

    public bool HasClock => clock is not null;

    /// <summary>Returns the key of each row's machine, which is 0 if any of its values is unknown: int64 [n].</summary>
    public Tensor KeyOf(Tensor rows)
    {
        Tensor key = zeros_like(rows.select(1, 0)), isKnown = ones_like(key);
        foreach ((int source, int ids) in machine)
        {
            Tensor id = rows.select(1, source).clamp(0, ids - 1);
            (key, isKnown) = ((key * ids) + id, isKnown * id.clamp(0, 1));
        }

        return (key * isKnown).to(int64);
    }

    /// <summary>Returns each row's week, and its slot in it, which is <see cref="WeekSlots"/> if the time is missing: int64 [n].</summary>
    public (Tensor Week, Tensor Slot) TimeOf(Tensor rows)
    {
        Tensor time = rows.select(1, clock!.Value.Source), isMissing = time.isnan();
        Tensor slots = ((where(isMissing, zeros_like(time), time) * clock.Value.Slots) + Tolerance).clamp(-Latest, Latest).floor();
        Tensor week = (slots / WeekSlots).floor();
        return (week.to(int64), (slots - (week * WeekSlots)).clamp(0, WeekSlots - 1).masked_fill(isMissing, WeekSlots).to(int64));
    }
}
