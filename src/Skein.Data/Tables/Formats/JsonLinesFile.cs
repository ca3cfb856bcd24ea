using System.Text;
using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Tables.Formats;

/// <summary>
/// One JSON object per line, or one array of objects. Rows may leave keys out, so opening reads the file once to find them all; in a
/// divided file, each rank's survey does. Each block of an uncompressed file of lines is a part.
/// </summary>
internal sealed partial class JsonLinesFile : FileReader
{
    private static readonly JsonReaderOptions Syntax =
        new() { MaxDepth = 32, AllowTrailingCommas = true, CommentHandling = JsonCommentHandling.Skip };
    private readonly DataFile file;
    private readonly bool isArray;

    // Takes the keys that are not among the names of a file without a survey; null for any other file.
    private readonly Action<string>? addLateKey;
    private JsonKeys keys = new();

    // The keys with a value that is not a string. Filled by the opening pass, which runs before there are names.
    private HashSet<string> unquoted = [];

    public JsonLinesFile(DataFile file, TableOptions options) : base(file.Name, options, file.Folder)
    {
        (this.file, Kinds, isArray) = (file, [], HoldsArray(file, options));
        if (options.IsDivided) return;
        FindKeys(Read([], RowRange.All));
        Names = keys.Freeze();
        if (options.IsolatesRows) RefuseRivalKeys();
    }

    private JsonLinesFile(DataFile file, TableOptions options, bool isArray, string[] names, Action<string> addLateKey)
        : base(file.Name, options, file.Folder)
    {
        this.file = file;
        this.isArray = isArray;
        this.addLateKey = addLateKey;
        Kinds = [];
        foreach (string name in names) keys.IndexOf(name, startsRow: true);
        Names = keys.Freeze();
    }

    /// <summary>The number of lines up to the end of the last complete pass.</summary>
    public long LinesRead { get; private set; }

    private string Unit => isArray ? "row" : "line";

    /// <summary>Returns the keys of a file's first batch.</summary>
    public static string[] SampleKeys(DataFile file, TableOptions options)
    {
        var reader = new JsonLinesFile(DecompressedStream.Wrap(file), options with { IsDivided = true });
        reader.FindKeys(reader.Read([], RowRange.All).Take(1));
        return reader.keys.Freeze();
    }

    /// <summary>Opens a rank's lines of a file for a <see cref="SinglePass"/>; null if another rank takes the whole file.</summary>
    /// <param name="file">The file.</param>
    /// <param name="bytes">The rank's bytes of it.</param>
    /// <param name="options">The options.</param>
    /// <param name="names">The columns.</param>
    /// <param name="addLateKey">Takes every other key.</param>
    public static JsonLinesFile? OpenUnsurveyed(
        DataFile file, ByteRange bytes, TableOptions options, string[] names, Action<string> addLateKey)
    {
        file = DecompressedStream.Wrap(file);
        bool isArray = HoldsArray(file, options);
        if (bytes.IsWhole) return new(file, options, isArray, names, addLateKey);
        using var blocks = new TextBlocks(file.Open(), file.Name, options.ToDecoding());
        if (blocks.CanSeek && !isArray) return new(LineRangeStream.Select(file, bytes), options, isArray, names, addLateKey);
        return bytes.HasMiddle ? new(file, options, isArray, names, addLateKey) : null;
    }

    /// <summary>Replaces NaN and Infinity, which Python's json module writes although they are not JSON.</summary>
    /// <param name="json">Valid UTF-8 that starts outside a string.</param>
    public static ReadOnlySpan<byte> ReplacePythonWords(ReadOnlySpan<byte> json)
    {
        if (!MayHavePythonWords(json)) return json;
        return Encoding.UTF8.GetBytes(StringOrPythonWord().Replace(Encoding.UTF8.GetString(json), Replace));

        static string Replace(Match match) => match.Value switch
        {
            ['"', ..] => match.Value,
            "NaN" => "null",
            _ => $"\"{match.Value}\"",
        };
    }

    /// <summary>Returns the message of a parser's error, without its position.</summary>
    public static string DescribeCause(Exception error) => error.Message.Split(" LineNumber")[0].TrimEnd('.');

    public override IEnumerable<RawBatch> Read(int[] columns, RowRange range) => isArray ? ReadArray(columns) : ReadLines(columns, range);

    public override FileSurvey Survey(ByteRange bytes, RowRange? start)
    {
        (keys, unquoted) = (new(), []);
        using var blocks = new TextBlocks(file.Open(), Name, Options.ToDecoding());
        FileSurvey survey = base.Survey(bytes, start);
        if (blocks.CanSeek && !isArray) survey = FileSurvey.OfText(blocks, null, bytes, start, () => FindKeys(ReadBlock(blocks, [], null)));
        else if (bytes.HasMiddle) FindKeys(Read([], RowRange.All));
        return survey with { Keys = keys.Rows, Unquoted = [.. unquoted] };
    }

    public override void Adopt(FileSurvey[] surveys)
    {
        (keys, unquoted) = (new(), [.. surveys.SelectMany(static survey => survey.Unquoted)]);
        foreach (List<string> row in surveys.SelectMany(static survey => survey.Keys))
        {
            foreach ((int at, string key) in row.Index()) keys.IndexOf(key, startsRow: at == 0);
        }

        Names = keys.Freeze();
    }

    private static bool HoldsArray(DataFile file, TableOptions options)
    {
        using Stream stream = TextInput.Open(file.Open(), file.Name, options.ToDecoding()).OpenBytes();
        Span<byte> start = stackalloc byte[4 << 10];
        start = start[..stream.ReadAtLeast(start, start.Length, throwOnEndOfStream: false)];
        try
        {
            var json = new Utf8JsonReader(start, isFinalBlock: false, new(Syntax));
            // The reader of lines explains zero bytes.
            return !start.Contains((byte)0) && json.Read() && json.TokenType == JsonTokenType.StartArray;
        }
        catch (JsonException)
        {
            return false;
        }
    }

    private static bool MayHavePythonWords(ReadOnlySpan<byte> json) => json.IndexOf("NaN"u8) >= 0 || json.IndexOf("Infinity"u8) >= 0;

    [GeneratedRegex("""["](?>[^"\\]+|\\.)*"?|-?Infinity|NaN""")]
    private static partial Regex StringOrPythonWord();

    // One row's key "age" would take the column from the "Age" of all others, or from a folder age=30.
    private void RefuseRivalKeys()
    {
        IEnumerable<string> ofFolders = FileSlice.ListFolderKeys(Folder);
        if (Names.Concat(ofFolders).GroupBy(NameLookup.Simplify).FirstOrDefault(static same => same.Count() > 1) is not { } rivals) return;
        throw RowIsolation.Refuse($"{Name} has the keys {NameLookup.List([.. rivals])} for one column", "keep only one");
    }

    private void FindKeys(IEnumerable<RawBatch> batches)
    {
        using IEnumerator<RawBatch> rest = batches.GetEnumerator();
        while (keys.Count <= TableHeader.MaxColumns && rest.MoveNext()) continue;
    }

    private IEnumerable<RawBatch> ReadArray(int[] columns)
    {
        long row = 1;
        using Stream utf8 = TextInput.Open(file.Open(), Name, Options.ToDecoding()).OpenUtf8();
        foreach (ReadOnlyMemory<byte> block in new JsonElements(Name).Read(utf8))
        {
            for (ReadOnlyMemory<byte> text = block; !text.IsEmpty;)
            {
                RawBatch batch = ReadBatch(ref text, ref row, columns, default, null);
                if (batch.Count + batch.Skipped > 0) yield return batch;
            }
        }
    }

    private IEnumerable<RawBatch> ReadLines(int[] columns, RowRange range)
    {
        using var blocks = new TextBlocks(file.Open(), Name, Options.ToDecoding());
        if (blocks.CanSeek) blocks.Seek(range.Position, range.Line);
        while (blocks.NextLine < range.End && blocks.MoveNext())
        {
            foreach (RawBatch batch in ReadBlock(blocks, columns, range)) yield return batch;
            if (blocks.CanSeek && range.IsPart) break;
        }

        LinesRead = blocks.NextLine - 1;
    }

    private IEnumerable<RawBatch> ReadBlock(TextBlocks blocks, int[] columns, RowRange? range)
    {
        ReadOnlyMemory<byte> text = blocks.ToUtf8();
        TablePart place = blocks.CanSeek ? new(0, blocks.Offset, blocks.Line, 0) : default;
        for (long line = blocks.Line; !text.IsEmpty;)
        {
            RawBatch batch = ReadBatch(ref text, ref line, columns, place, range);
            if (batch.Count + batch.Skipped > 0) yield return batch;
        }
    }

    public override bool StoresText(int column) => !unquoted.Contains(Names[column]);

    protected override char? TrainedMarkOf(int column) => StoresText(column) ? base.TrainedMarkOf(column) : null;

    // A block of short rows with many different keys has far more cells than bytes, so it may need several batches.
    private RawBatch ReadBatch(ref ReadOnlyMemory<byte> text, ref long line, int[] columns, TablePart place, RowRange? range)
    {
        var rows = new List<string?[]>();
        var lines = new List<long>();
        var seen = new HashSet<int>();
        int skipped = 0;
        byte lineEnd = text.Span.Contains((byte)'\n') ? (byte)'\n' : (byte)'\r';
        for (; !text.IsEmpty && rows.Count < RowsFor(Names.Count); line++)
        {
            ReadOnlySpan<byte> row = text.Span[..(text.Span.IndexOf(lineEnd) is >= 0 and var end ? end + 1 : text.Length)];
            text = text[row.Length..];
            if (line < range?.First || line >= range?.End || (row = row.Trim(" \t\r\n"u8)).IsEmpty) continue;
            try
            {
                rows.Add(ReadRow(row, columns, seen));
                lines.Add(line);
            }
            catch (Exception error) when (error is JsonException or InvalidOperationException)
            {
                string cause = DescribeCause(error);
                Skip($"{Name}, {Unit} {line} is not a JSON object ({cause}); write one complete object per {Unit}", ref skipped);
            }
        }

        Cells[] cells =
            [.. columns.Select((column, at) => CellsOf(column, Column.FromTexts(Names[column], [.. rows.Select(row => row[at])])))];
        return new(cells, rows.Count, new(Name, Unit, 0, [.. lines]), place, skipped);
    }

    private string?[] ReadRow(ReadOnlySpan<byte> line, int[] columns, HashSet<int> seen)
    {
        try
        {
            return ReadObject(line, columns, seen);
        }
        catch (JsonException) when (MayHavePythonWords(line))
        {
            return ReadObject(ReplacePythonWords(line), columns, seen);
        }
    }

    private string?[] ReadObject(ReadOnlySpan<byte> line, int[] columns, HashSet<int> seen)
    {
        var row = new string?[columns.Length];
        var json = new Utf8JsonReader(line, Syntax);
        seen.Clear();
        if (!json.Read() || json.TokenType != JsonTokenType.StartObject) throw new JsonException("it does not start with {");
        while (json.Read() && json.TokenType == JsonTokenType.PropertyName)
        {
            string key = json.GetString()!.Trim();
            if (addLateKey is not null && !keys.Contains(key))
            {
                addLateKey(key);
                json.Skip();
                continue;
            }

            int column = keys.IndexOf(key, startsRow: seen.Count == 0);
            if (!seen.Add(column)) throw new JsonException($"it has the key {CellText.Quote(key)} twice");
            json.Read();
            int start = (int)json.TokenStartIndex, at = Array.BinarySearch(columns, column);
            if (Names.Count == 0 && json.TokenType is not (JsonTokenType.String or JsonTokenType.Null)) unquoted.Add(key);
            json.Skip();
            if (at < 0 || json.TokenType == JsonTokenType.Null) continue;
            row[at] = json.TokenType == JsonTokenType.String
                ? json.GetString()
                : Encoding.UTF8.GetString(line[start..(int)json.BytesConsumed]);
            // The option describes numbers in strings; a JSON number such as 1.234 must not become a thousand.
            if (Options.DecimalMark == ',' && json.TokenType == JsonTokenType.Number) row[at] = row[at]!.Replace('.', ',');
        }

        return json.Read() ? throw new JsonException("it has text after the object") : row;
    }
}
