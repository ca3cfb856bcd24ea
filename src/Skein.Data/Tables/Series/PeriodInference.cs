using Skein.Preprocessing.Series;

namespace Skein.Data.Tables.Series;

/// <summary>
/// Finds the calendar of times that do not name their unit, such as 202452, 20244 and 2024123123. They sort like numbers, but a forecast
/// must know where they roll over.
/// </summary>
/// <remarks>
/// A year may be followed by a month, an ISO week, a quarter, a day or an hour. Quarters, half-years and years of 13 periods are recognized
/// only if the data crosses a new year. <c>--column NAME:number</c> keeps plain numbers. A separate column of periods gets its unit from
/// <c>month</c>, <c>quarter</c> or <c>week</c> in its name, then from its values, and defaults to months.
/// </remarks>
internal static class PeriodInference
{
    /// <summary>Returns the notation that fits all cells of a column, or else the given one. Collective on a share.</summary>
    public static TimeColumn Run(Table table, TimeColumn time)
    {
        if (time.Notation is not (TimeNotation.Number or TimeNotation.Month or TimeNotation.Week)) return time;
        IEnumerable<string> cells =
            table.Read(new ColumnSpec(time.Name, ColumnKind.Text)).SelectMany(static batch => batch[0].Texts.ToArray()).OfType<string>();
        string first = table.Group.Run(() => cells.FirstOrDefault()).OfType<string>().FirstOrDefault("");
        if (first is not (['1', '9', ..] or ['2', '0', ..])) return time;
        string[] own = table.Group.Together(() => cells.Distinct().ToArray());
        if (TimeColumn.SplitPeriod(first) is not var (_, separator, _))
        {
            TimeColumn date = first.Length is 10 or 12 or 14
                ? new(time.Name, TimeNotation.CompactDate) { Pattern = "yyyyMMddHHmmss"[..first.Length] }
                : new(time.Name, TimeNotation.OrdinalDate);
            return Fits(table.Group, own, date) ? date : time;
        }

        return ChooseCalendar(table.Group, own, time with { Separator = separator }) ?? time;
    }

    /// <summary>Returns the time of a column of years and a column of their months, quarters or weeks. Collective on a share.</summary>
    /// <exception cref="InvalidDataException">No row has a year and a period.</exception>
    public static TimeColumn Join(Table table, string yearColumn, string periodColumn)
    {
        var months = new TimeColumn(periodColumn, TimeNotation.Month, Separator: "-") { YearColumn = yearColumn };
        IEnumerable<string> periods =
            from batch in table.Read(SeriesRows.SpecsOf(months))
            from row in Enumerable.Range(0, batch.RowCount)
            select months.JoinPeriod(batch[0].Texts[row], batch[1].Texts[row]);
        string[] own = table.Group.Together(() => periods.Distinct().Where(static one => TimeColumn.SplitPeriod(one) != null).ToArray());
        long found = table.Group.Total(own.Length);
        if (found == 0)
        {
            throw new InvalidDataException(
                $"no row of {table.Name} has a year in '{yearColumn}' and a period in '{periodColumn}': --time-column takes the "
                + "four-digit year first, and then the month, quarter or week as a number");
        }

        // The name comes first, because the numbers of a short series, or one typo, can suggest another calendar.
        if (IsNamed("month")) return months;
        if (IsNamed("quarter") || IsNamed("qtr")) return months with { Notation = TimeNotation.Quarter };
        TimeColumn? inferred = ChooseCalendar(table.Group, own, months);
        if (IsNamed("week")) return inferred is { Periods.Last: >= 52 } ? inferred : months with { Notation = TimeNotation.Week };
        return inferred ?? months;

        bool IsNamed(string unit) => periodColumn.Contains(unit, StringComparison.OrdinalIgnoreCase);
    }

    /// <summary>Returns whether plain numbers jump like a calendar, as from 2452 to 2501 or from 2024.12 to 2025.01.</summary>
    public static bool RollsOver(SeriesTime[] times, double step) => times.Zip(times.Skip(1)).Any(pair =>
        Math.Round(pair.First.Clock / step) % 100 is 12 or 13 or 23 or 30 or 31 or 52 or 53
        && Math.Round(pair.Second.Clock / step) % 100 is 0 or 1);

    private static TimeColumn? ChooseCalendar(ReadingGroup group, string[] own, TimeColumn time)
    {
        (int Year, int Number, int Digits)[] periods = [.. group.Concat(own.Select(PartsOf).Distinct().ToArray()).Distinct()];
        int[] numbers = [.. periods.Select(static one => one.Number).Distinct().Order()];
        int digits = periods.Min(static one => one.Digits);
        // One mistyped month, such as 2024-31, must remain a bad row.
        if (digits == 0 || (time.Notation == TimeNotation.Month && numbers is [.., <= 12, > 13])) return null;
        bool rollsOver = periods.Any(one => one.Number == numbers[^1] && periods.Any(next => next.Year == one.Year + 1));
        TimeColumn weeks = time with { Notation = TimeNotation.Week };
        TimeColumn counted = weeks with { Notation = TimeNotation.Counted, Periods = new(Math.Min(1, numbers[0]), numbers[^1], digits) };
        return numbers switch
        {
            [1, 2, 3, 4] when rollsOver && digits == 1 && time.Notation != TimeNotation.Week =>
                weeks with { Notation = TimeNotation.Quarter },
            [1, 2] or [1, 2, 3, 4] or [1, .., 13] when rollsOver && EndsEveryYear() => counted,
            [1, .., 12] when time.Notation == TimeNotation.Number => weeks with { Notation = TimeNotation.Month },
            [.., > 13] when Fits(group, own, weeks) => weeks,
            [.., 52 or 53] when rollsOver => counted,
            _ => null,
        };

        bool EndsEveryYear() => periods.Count(one => one.Number == numbers[^1]) >= periods.DistinctBy(static one => one.Year).Count() - 1;

        static (int, int, int) PartsOf(string cell) =>
            TimeColumn.SplitPeriod(cell) is var (year, mark, number) ? (year, number, cell.Length - mark.Length - 4) : default;
    }

    private static bool Fits(ReadingGroup group, string[] own, TimeColumn notation) =>
        !group.Run(() => own.Any(cell => notation.Parse(cell) is null)).Contains(true);
}
