using Skein.Core.Files;
using Skein.Data.Storage.Lake;

namespace Skein.Data.Tables.Formats;

/// <summary>Chooses a file's reader from its first bytes, and then from its extension.</summary>
/// <remarks>
/// Text in a multibyte encoding other than UTF-8 is divided among ranks only between files. A folder's
/// <c>.zst</c> and <c>.bz2</c> files are read only if it has no other table files. <c>skein data</c> reads a set of images as a table with
/// the columns <c>path</c> and <c>label</c>.
/// </remarks>
internal static class FileFormats
{
    /// <summary>The extension in lower case, without a final <c>.gz</c>.</summary>
    public static string ExtensionOf(string path) =>
        Path.GetExtension(path.EndsWith(".gz", StringComparison.OrdinalIgnoreCase) ? path[..^3] : path).ToLowerInvariant();

    /// <summary>Returns a name without the extension of Zstandard or bzip2.</summary>
    public static string RemoveCodec(string path) =>
        Path.GetExtension(path).ToLowerInvariant() is ".zst" or ".zstd" or ".bz2" ? path[..path.LastIndexOf('.')] : path;

    /// <summary>2 for the name of a table, 1 for what may be one, and 0 for other files.</summary>
    public static int Likelihood(string path) => ExtensionOf(path) switch
    {
        ".csv" or ".tsv" or ".parquet" or ".pq" or ".arrow" or ".arrows" or ".feather" or ".ipc" or ".jsonl" or ".ndjson" or ".xlsx" => 2,
        ".txt" or ".json" or ".data" or ".tab" => 1,
        _ => Path.GetFileName(path).StartsWith("part-", StringComparison.Ordinal) ? 1 : 0,
    };

    public static bool IsParquet(DataFile file) => IsParquet(HeadOf(file));

    /// <summary>Whether a file has no content, even once decompressed. Spark writes such files for partitions without rows.</summary>
    public static bool IsEmpty(DataFile file)
    {
        if (file.Length <= 300 && RemoveCodec(file.Name) != file.Name) return ReadStart(file) == "";
        if (file.Length is < 20 or > 300 || !file.Name.EndsWith(".gz", StringComparison.OrdinalIgnoreCase)) return file.Length == 0;
        return ReadStart(file) == "";
    }

    public static FileReader Open(DataFile file, TableOptions options)
    {
        byte[] head = HeadOf(file);
        file = DecompressedStream.Wrap(file, head);
        bool typesPartitions = options.Trained?.TypedPartitions ?? options.TypesPartitionValues;
        LakeFile? lake = file.Lake is null ? null : file.Lake with { TypesPartitionValues = typesPartitions };
        FileReader reader = (head, ExtensionOf(file.Name)) switch
        {
            (_, var extension) when IsParquet(head) || extension is ".parquet" or ".pq" =>
                new ParquetFile(file, options) { Lake = lake },
            ([0x41, 0x52, 0x52, 0x4F, 0x57, 0x31, 0, 0], _) => new ArrowFile(file, options, isStream: false),
            ([0xFF, 0xFF, 0xFF, 0xFF, ..], _) or (_, ".arrow" or ".arrows" or ".feather" or ".ipc") =>
                new ArrowFile(file, options, isStream: true),
            ([0x50, 0x4B, 3, 4, ..] or [0xD0, 0xCF, 0x11, 0xE0, ..], _) or (_, ".xlsx") => new ExcelFile(file, options),
            _ => OpenText(file, head, options),
        };
        if (reader is CsvFile || options is { Quote: null, Escape: null }) return reader;
        throw new InvalidDataException($"{file.Name} is not a CSV or TSV file: remove {(options.Quote is null ? "--escape" : "--quote")}");
    }

    /// <summary>Returns the first characters of a text file after any decompression, to recognize its format by.</summary>
    /// <exception cref="InvalidDataException">The file's compression is damaged or unsupported.</exception>
    public static string ReadStart(DataFile file)
    {
        using Stream stored = DecompressedStream.Wrap(file).Open();
        using Stream content = TextInput.Expand(stored, file.Name);
        var start = new byte[512];
        return EncodedText.Preview(start.AsSpan(0, content.ReadAtLeast(start, start.Length, throwOnEndOfStream: false)));
    }

    /// <summary>Returns how some options decode text files.</summary>
    public static TextDecoding ToDecoding(this TableOptions options) => new(options.Encoding) { Trained = options.Trained?.Encoding };

    public static byte[] HeadOf(DataFile file)
    {
        var head = new byte[8];
        using Stream stream = file.Open();
        stream.ReadAtLeast(head, head.Length, throwOnEndOfStream: false);
        return head;
    }

    private static bool IsParquet(byte[] head) => head is [0x50, 0x41, 0x52, 0x31, < 0x20, ..];

    private static FileReader OpenText(DataFile file, byte[] head, TableOptions options)
    {
        string name = RemoveCodec(file.Name);
        if (head is [0x7B, 0x22, ..] || ExtensionOf(name) is ".jsonl" or ".ndjson" or ".json") return new JsonLinesFile(file, options);
        if (ExtensionOf(name) is ".csv" or ".tsv") return new CsvFile(file, options);
        if (Likelihood(name) == 2) throw new InvalidDataException($"{file.Name} cannot be read while it is compressed; decompress it");
        // UTF-16 without a mark has a zero beside each ASCII character.
        string start = ReadStart(file).Replace("\0", "", StringComparison.Ordinal);
        if (WikiExtractorFile.IsStart(start)) return new WikiExtractorFile(file, options);
        return start is ['{', '"', ..] ? new JsonLinesFile(file, options) : new CsvFile(file, options);
    }
}
