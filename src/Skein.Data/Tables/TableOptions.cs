namespace Skein.Data;

/// <summary>Settings for files that detection cannot decide. The defaults suit nearly all files.</summary>
public sealed record TableOptions
{
    /// <summary>
    /// Whether to skip and count rows that have the wrong number of fields, or a requested cell that cannot be read. By default such a
    /// row is an error. A damaged file is always an error.
    /// </summary>
    public bool SkipBadRows { get; init; }

    /// <summary>The field separator of CSV files. Null detects it.</summary>
    public char? Separator { get; init; }

    /// <summary>The decimal mark of numbers that are stored as text: '.' or ','. Null detects it per file and column.</summary>
    public char? DecimalMark { get; init; }

    /// <summary>Whether 01/02/2024 is 1 February. Null detects it per column.</summary>
    public bool? DayFirst { get; init; }

    /// <summary>Whether CSV files and worksheets start with column names. Null detects it, and also skips title rows.</summary>
    public bool? HasHeader { get; init; }

    /// <summary>The encoding of text files, such as <c>shift_jis</c>. Null detects UTF-8, UTF-16 and Windows-1252.</summary>
    public string? Encoding { get; init; }

    /// <summary>The worksheet of a workbook. Null selects the first visible one that holds a table.</summary>
    public string? Sheet { get; init; }
}
