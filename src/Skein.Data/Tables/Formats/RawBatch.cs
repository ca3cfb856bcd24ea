using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>A batch's cells in one column, as stored: either typed values, or text (empty if missing) with its number parser.</summary>
internal sealed record Cells(Column? Typed, Func<int, ReadOnlySpan<char>>? Text, NumberParser Numbers)
{
    /// <summary>Parses all cells as numbers at once, and returns false if some need the general conversion.</summary>
    public Func<double[], bool>? TryParseAll { get; init; }

    public static Cells Constant(string? text) => new(null, _ => text, new NumberParser());

    public ReadOnlySpan<char> TextOf(int row) => Text is null ? Typed!.Format(row) : Text(row);
}

/// <summary>Rows as stored, before conversion to the requested kinds.</summary>
internal sealed record RawBatch(Cells[] Columns, int Count, RowPlaces Places, TablePart Part = default, int Skipped = 0);
