using Apache.Arrow.Types;

namespace Skein.Data.Tables.Records;

/// <summary>
/// Finds the kept columns that are stored as numbers or dates because their text, such as 1.250 or 01/02/2024, depends on the input's
/// notation. A reader of the output knows neither that notation nor the map's options.
/// </summary>
internal sealed class KeptNotation(Table table, List<Notice> notices)
{
    [Flags]
    private enum Seen
    {
        None = 0,
        NoNumber = 1,
        NoDate = 2,
        LocalNumber = 4,
        PointFraction = 8,
        AmbiguousNumber = 16,
        AmbiguousDate = 32,
    }

    /// <summary>Returns the columns with such types. Collective. The pass ends once no column can have one.</summary>
    /// <param name="columns">Text columns, with the types that their spelling allows.</param>
    /// <param name="token">Stops the pass.</param>
    public ColumnSpec[] AddTypes(ColumnSpec[] columns, CancellationToken token)
    {
        ColumnSpec[] open = Array.FindAll(columns, static column => column.Stored is null or { Id: ArrowTypeId.Double });
        if (open is []) return columns;
        Seen[][] ofRanks = table.Group.Run(() => Survey(open, token));
        IEnumerable<Seen> joined = open.Select((_, at) => ofRanks.Aggregate(Seen.None, (all, rank) => all | rank[at]));
        return [.. open.Zip(joined, Choose), .. columns.Except(open)];
    }

    private static bool KeepsType(ColumnSpec column, Seen seen) =>
        seen.HasFlag(Seen.NoNumber | Seen.NoDate) || (column.Stored is not null && seen.HasFlag(Seen.PointFraction));

    private static Seen ClassifyNumber(ReadOnlySpan<char> text, NumberParser parser)
    {
        if (!parser.TryParse(text, out _)) return Seen.NoNumber;
        Seen seen = LosesSpelling(text) ? Seen.NoNumber : Seen.None;
        if (!text.ContainsAny('.', ',')) return seen;
        if (parser.Mark == '.' && !text.Contains(',')) return seen | Seen.PointFraction;
        bool isAmbiguous = new NumberParser(parser.Mark == '.' ? ',' : '.').TryParse(text, out _);
        return seen | Seen.LocalNumber | (isAmbiguous ? Seen.AmbiguousNumber : Seen.None);
    }

    // A float64 has no leading zeros, currency or long digits.
    private static bool LosesSpelling(ReadOnlySpan<char> number) => number is ['0', >= '0' and <= '9', ..]
        || NumberParser.SignOf(number) != 0
        || number.Length - number.Count('.') - number.Count(',') > DecimalText.DoubleDigits;

    // Without the option, the column proves its own order.
    private Seen ClassifyDate(ReadOnlySpan<char> text)
    {
        if (table.Options.DayFirst is not { } isDayFirst) return Seen.NoDate;
        (double dayFirst, double monthFirst) = DateText.Parse(text);
        if (double.IsNaN(isDayFirst ? dayFirst : monthFirst) || DateText.OffsetOf(text) is not null) return Seen.NoDate;
        return dayFirst == monthFirst ? Seen.None : Seen.AmbiguousDate;
    }

    private Seen[] Survey(ColumnSpec[] columns, CancellationToken token)
    {
        var seen = new Seen[columns.Length];
        foreach (RawBatch batch in table.ReadRaw(Array.ConvertAll(columns, column => table.IndexOf(column.Name))))
        {
            token.ThrowIfCancellationRequested();
            for (int at = 0; at < seen.Length; at++)
            {
                if (!KeepsType(columns[at], seen[at])) seen[at] |= Classify(batch.Columns[at], batch.Count);
            }

            if (!columns.Zip(seen, KeepsType).Contains(false)) break;
        }

        return seen;
    }

    private Seen Classify(Cells cells, int rows)
    {
        if (cells.Typed is { } typed) return typed.Kind == ColumnKind.Number ? Seen.NoDate : Seen.NoNumber | Seen.NoDate;
        Seen seen = Seen.None;
        for (int row = 0; row < rows; row++)
        {
            ReadOnlySpan<char> text = cells.TextOf(row);
            if (!text.IsEmpty) seen |= ClassifyNumber(text, cells.Numbers) | ClassifyDate(text);
        }

        return seen;
    }

    private ColumnSpec Choose(ColumnSpec column, Seen seen)
    {
        if (column.Stored is not null && KeepsType(column, seen)) return column;
        bool isDeclaredString = table.Options.DecimalMark is null && table.IsStoredAsText(table.IndexOf(column.Name));
        if (seen.HasFlag(Seen.LocalNumber) && !seen.HasFlag(Seen.NoNumber) && !isDeclaredString) return new(column.Name, ColumnKind.Number);
        if (seen.HasFlag(Seen.AmbiguousDate) && !seen.HasFlag(Seen.NoDate)) return new(column.Name, ColumnKind.DateTime);
        if (seen.HasFlag(Seen.AmbiguousNumber))
        {
            notices.Add(NoticeCode.AmbiguousValues,
                $"column '{column.Name}' is kept as text, but has numbers like 1.250: state the decimal mark when reading the output");
        }

        return column;
    }
}
