namespace Skein.Data;

/// <summary>Chooses a file's reader from its first bytes, and then from its extension.</summary>
internal static class FileFormats
{
    /// <summary>The extension in lower case, without a final <c>.gz</c>.</summary>
    public static string ExtensionOf(string path) =>
        Path.GetExtension(path.EndsWith(".gz", StringComparison.OrdinalIgnoreCase) ? path[..^3] : path).ToLowerInvariant();

    /// <summary>2 for the name of a table, 1 for what may be one, and 0 for other files.</summary>
    public static int Likelihood(string path) => ExtensionOf(path) switch
    {
        ".csv" or ".tsv" or ".parquet" or ".pq" or ".arrow" or ".arrows" or ".feather" or ".ipc" or ".jsonl" or ".ndjson" or ".xlsx" => 2,
        ".txt" or ".json" or ".data" or ".tab" => 1,
        _ => Path.GetFileName(path).StartsWith("part-", StringComparison.Ordinal) ? 1 : 0,
    };

    public static FileReader Open(DataFile file, TableOptions options)
    {
        return new CsvFile(file, options);
    }
}
