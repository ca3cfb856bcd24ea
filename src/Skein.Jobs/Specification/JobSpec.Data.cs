namespace Skein.Jobs;

// The options of a job whose Workload is a data file, a folder or a pattern.
public sealed partial record JobSpec
{
    /// <summary>Column to predict.</summary>
    [JobOption("--target", "COLUMN", "Column to predict; required for a table")]
    public string? Target { get; init; }

    /// <summary>What to learn: classification, regression or language-model.</summary>
    [JobOption(
        "--task", "TASK",
        "What to learn: classification, regression, or language-model for a text file [default: inferred from the target]")]
    public string? Task { get; init; }

    /// <summary>Separate data for the final metrics.</summary>
    [JobOption("--test-data", "DATA", "Separate data for the final metrics [default: the validation rows]", IsPath = true)]
    public string? TestData { get; init; }

    /// <summary>Share of the data to hold out for early stopping and the final metrics.</summary>
    [JobOption(
        "--validation-split", "F",
        "Share of the data to hold out for early stopping and the final metrics [default: 0.2; 0.1 with --test-data]")]
    public double? ValidationSplit { get; init; }

    /// <summary>Columns to leave out. An entry may list several, separated by commas.</summary>
    [JobOption("--ignore", "A,B", "Columns to leave out")]
    public IReadOnlyList<string>? Ignore { get; init; }

    /// <summary>Column types that replace the inferred ones, each as <c>NAME:TYPE</c>.</summary>
    [JobOption(
        "--column", "NAME:TYPE",
        "Set a column's type: number, boolean, category, text, datetime, sequence, vector or identifier; repeatable")]
    public IReadOnlyList<string>? Columns { get; init; }

    /// <summary>Skip and count rows that cannot be read or have no target, instead of refusing the data.</summary>
    [JobOption("--skip-bad-rows", "Skip and count rows that cannot be read or have no target, instead of refusing the data")]
    public bool SkipBadRows { get; init; }

    /// <summary>Field separator of CSV files: one character, or <c>tab</c>.</summary>
    [JobOption("--separator", "CHAR", "CSV field separator, or 'tab' [default: detected]")]
    public string? Separator { get; init; }

    /// <summary>Decimal mark of numbers that are stored as text: <c>.</c> or <c>,</c>.</summary>
    [JobOption("--decimal", "CHAR", "Decimal mark, '.' or ',' [default: detected]")]
    public string? DecimalMark { get; init; }

    /// <summary>Order of day and month in dates such as 01/02/2024: <c>dmy</c> or <c>mdy</c>.</summary>
    [JobOption("--date-order", "dmy|mdy", "Order of day and month in 01/02/2024 [default: detected]")]
    public string? DateOrder { get; init; }

    /// <summary>Whether the first row names the columns: <c>true</c> or <c>false</c>.</summary>
    [JobOption("--header", JobOptionAttribute.TrueOrFalse, "Whether row 1 names the columns [default: detected]")]
    public string? Header { get; init; }

    /// <summary>Encoding of CSV and JSON Lines files.</summary>
    [JobOption("--encoding", "NAME", "Text encoding of a table, such as shift_jis [default: detected]")]
    public string? TextEncoding { get; init; }

    /// <summary>Worksheet of an xlsx file.</summary>
    [JobOption("--sheet", "NAME", "Worksheet of an xlsx file [default: the first table]")]
    public string? Sheet { get; init; }

    /// <summary>Longer side, in pixels, that images are resized to.</summary>
    [JobOption("--image-size", "PIXELS", "Longer side that images are resized to [default: their median size, at most 96]")]
    public int? ImageSize { get; init; }

    /// <summary>Random changes to training images: shift, flip or none.</summary>
    [JobOption("--augment", "KIND", "Random changes to training images: shift, flip (shift and mirror) or none [default: shift]")]
    public string? Augment { get; init; }
}
