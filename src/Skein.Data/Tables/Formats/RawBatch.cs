namespace Skein.Data.Tables.Formats;

/// <summary>A batch's cells in one column, as stored: either typed values, or text (empty if missing) with its number parser.</summary>
internal sealed record Cells(Column? Typed, Func<int, ReadOnlySpan<char>>? Text, NumberParser Numbers)
{
    /// <summary>Parses all cells as numbers at once, and returns false if some need the general conversion.</summary>
    public Func<double[], bool>? TryParseAll { get; init; }

    /// <summary>Returns a cell before words such as NA became missing; null if the format has no such words.</summary>
    public Func<int, ReadOnlySpan<char>>? Written { get; init; }

    /// <summary>Returns the text that holds the cells as they are written, and fills in their places; null if there is none.</summary>
    public Func<(int Start, int Length)[], char[]>? Locate { get; init; }

    /// <summary>The same text cells once they are parsed, or null.</summary>
    public PackedCells? Packed { get; init; }

    /// <summary>The same text cells, if they already are strings; otherwise null.</summary>
    public string?[]? Strings { get; init; }

    /// <summary>Spells typed times with all their digits, for <see cref="TableOptions.KeepsExactTimes"/>; otherwise null.</summary>
    public Func<int, string?>? Exact { get; init; }

    /// <summary>The values of a Parquet or Arrow file, for <see cref="TableOptions.KeepsSource"/>; otherwise null.</summary>
    public ArrowRows? Source { get; init; }

    /// <summary>The time zone of typed timestamps; null if they are clock times without one.</summary>
    public TimeZoneInfo? Zone { get; init; }

    public static Cells Constant(string? text) => new(null, _ => text, new NumberParser());

    public ReadOnlySpan<char> TextOf(int row) => Text is null ? Typed!.Format(row) : Text(row);

    /// <summary>Returns the word, such as NA, for which a missing cell stands; null if there is none.</summary>
    public string? MissingWordAt(int row) =>
        Written is not null && Written(row) is [_, ..] word && CellText.IsMissing(word) ? word.ToString() : null;

    /// <summary>Returns the offset from UTC of a valid date in minutes, or null if it has none.</summary>
    public int? OffsetOf(int row) => Typed is null
        ? DateText.OffsetOf(Text!(row))
        : (int?)Zone?.GetUtcOffset(DateTimeOffset.FromUnixTimeSeconds((long)Typed.Numbers[row])).TotalMinutes;

    /// <summary>Returns these cells with the declared values missing.</summary>
    public Cells Without(MissingValues missing, int count)
    {
        if (Typed is not { } typed)
        {
            return new(null, Hiding(Text!), Numbers)
            {
                Written = Written is null ? null : Hiding(Written),
                Source = Source?.Hide(count, row => Text!(row) is [_, ..] text && missing.Contains(text)),
            };
        }

        int[] rows = [.. Enumerable.Range(0, count).Select(row => IsDeclared(row) ? -1 : row)];
        return this with
        {
            Typed = typed.Take(rows),
            Exact = Exact is { } exact ? row => rows[row] < 0 ? null : exact(row) : null,
            Source = Source?.Hide(count, row => rows[row] < 0),
        };

        Func<int, ReadOnlySpan<char>> Hiding(Func<int, ReadOnlySpan<char>> cell) =>
            row => cell(row) is var text && !missing.Contains(text) ? text : default;

        bool IsDeclared(int row) => typed.Kind switch
        {
            ColumnKind.Number => missing.ContainsNumber(typed.Numbers[row]),
            ColumnKind.WholeNumber => missing.ContainsNumber(typed.Integers[row] ?? double.NaN),
            ColumnKind.DateTime => missing.ContainsDate(typed.Numbers[row]),
            _ => false,
        };
    }
}

/// <summary>Rows as stored, before conversion to the requested kinds.</summary>
internal sealed record RawBatch(Cells[] Columns, int Count, RowPlaces Places, TablePart Part = default, int Skipped = 0);
