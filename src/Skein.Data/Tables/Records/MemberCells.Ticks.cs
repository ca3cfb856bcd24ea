using Apache.Arrow.Types;

namespace Skein.Data.Tables.Records;

// Seconds in a float64 lack the last digits of a time, so those come from the stored cell.
internal sealed partial class MemberCells
{
    private const long SecondNanoseconds = 1_000_000_000;

    private long ReadTicks<T>(int row) => Math.Min(DateTime.UnixEpoch.Ticks + (long)CountTicks<T>(row), DateTime.MaxValue.Ticks);

    /// <summary>Returns the ticks of a duration, or those since midnight or 1970.</summary>
    private Int128 CountTicks<T>(int row)
    {
        ArrowRun source = FindSource(row);
        if (source is { IsNull: false, Data.DataType: TimeBasedType { BitWidth: 64 } type } && !double.IsNaN(numbers[row]))
        {
            Int128 count = source.Read<long>();
            return type.Unit switch
            {
                TimeUnit.Second => count * TimeSpan.TicksPerSecond,
                TimeUnit.Millisecond => count * TimeSpan.TicksPerMillisecond,
                TimeUnit.Microsecond => count * TimeSpan.TicksPerMicrosecond,
                _ => ToTicks<T>(row, (long)count),
            };
        }

        double seconds = Require<T>(row);
        bool isDate = column.Kind == ColumnKind.DateTime;
        if (stored.Typed is null && FindNanoseconds(stored.TextOf(FindStored(row))) is > 0 and var nanoseconds)
        {
            if (!isDate && seconds < 0) nanoseconds = -nanoseconds;
            Int128 whole = (long)Math.Round(seconds - ((double)nanoseconds / SecondNanoseconds));
            return (whole * TimeSpan.TicksPerSecond) + ToTicks<T>(row, nanoseconds);
        }

        return isDate
            ? DateText.Microseconds(seconds) * TimeSpan.TicksPerMicrosecond
            : (Int128)decimal.Round(ToDecimal(seconds) * TimeSpan.TicksPerSecond);
    }

    private long ToTicks<T>(int row, long nanoseconds)
    {
        (long ticks, long rest) = Math.DivRem(nanoseconds, TimeSpan.NanosecondsPerTick);
        if (rest == 0 || typeof(T) == typeof(DateOnly) || Accepts(ValueLoss.Nanoseconds)) return rest < 0 ? ticks - 1 : ticks;
        throw new UnstorableValueException(
            $"column '{column.Name}' has nanoseconds at {CellText.Quote(stored.TextOf(FindStored(row)))}, which {typeof(T).Name} cannot "
            + "hold: set MapOptions.AllowRounding to true");
    }

    /// <summary>Returns the fraction of a time such as 14:35:07.25; zero if it has none.</summary>
    private static long FindNanoseconds(ReadOnlySpan<char> text)
    {
        int point = text.LastIndexOfAny('.', ',');
        if (point < 3 || text[point - 3] != ':') return 0;
        long nanoseconds = 0;
        long unit = SecondNanoseconds;
        foreach (char digit in text[(point + 1)..])
        {
            if (!char.IsAsciiDigit(digit)) break;
            unit /= 10;
            nanoseconds += (digit - '0') * unit;
        }

        return nanoseconds;
    }
}
