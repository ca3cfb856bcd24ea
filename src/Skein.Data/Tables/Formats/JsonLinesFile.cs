using System.Text;
using System.Text.Json;
using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>
/// One JSON object per line, or one array of objects. Rows may leave keys out, so opening reads the file once to find them all. Each block
/// of an uncompressed file of lines is a part.
/// </summary>
internal sealed class JsonLinesFile : FileReader
{
    private static readonly JsonReaderOptions Syntax =
        new() { MaxDepth = 32, AllowTrailingCommas = true, CommentHandling = JsonCommentHandling.Skip };
    private readonly DataFile file;
    private readonly JsonKeys keys = new();
    private readonly bool isArray;

    // The keys with a value that is not a string. Filled by the opening pass, which runs before there are names.
    private readonly HashSet<string> unquoted = [];

    public JsonLinesFile(DataFile file, TableOptions options) : base(file.Name, options, file.Folder)
    {
        (this.file, Kinds, isArray) = (file, [], JsonArrayRows.Holds(file, options.Encoding));
        foreach (RawBatch batch in Read([], null))
        {
            if (keys.Count > TableHeader.MaxColumns) break;
        }

        Names = keys.Freeze();
    }

    private string Unit => isArray ? "row" : "line";

    public override IEnumerable<RawBatch> Read(int[] columns, TablePart? part) => isArray ? ReadArray(columns) : ReadLines(columns, part);

    private IEnumerable<RawBatch> ReadArray(int[] columns)
    {
        long row = 1;
        foreach (ReadOnlyMemory<byte> block in JsonArrayRows.Read(file, Options.Encoding))
        {
            for (ReadOnlyMemory<byte> text = block; !text.IsEmpty;)
            {
                RawBatch batch = ReadBatch(ref text, ref row, columns, default);
                if (batch.Count + batch.Skipped > 0) yield return batch;
            }
        }
    }

    private IEnumerable<RawBatch> ReadLines(int[] columns, TablePart? part)
    {
        using var blocks = new TextBlocks(file.Open(), Name, Options.Encoding);
        if (blocks.CanSeek && part is { } start) blocks.Seek(start.Position, start.Line);
        while (blocks.MoveNext())
        {
            ReadOnlyMemory<byte> text = blocks.Bytes;
            if (!System.Text.Unicode.Utf8.IsValid(text.Span))
            {
                var decoded = new char[text.Length];
                text = Encoding.UTF8.GetBytes(decoded, 0, blocks.Decode(decoded));
            }

            TablePart place = blocks.CanSeek ? new(0, blocks.Offset, blocks.Line, 0) : default;
            for (long line = blocks.Line; !text.IsEmpty;)
            {
                RawBatch batch = ReadBatch(ref text, ref line, columns, place);
                if (batch.Count + batch.Skipped > 0) yield return batch;
            }

            if (blocks.CanSeek && part is not null) break;
        }
    }

    public override bool StoresText(int column) => !unquoted.Contains(Names[column]);

    protected override char? TrainedMarkOf(int column) => StoresText(column) ? base.TrainedMarkOf(column) : null;

    // A block of short rows with many different keys has far more cells than bytes, so it may need several batches.
    private RawBatch ReadBatch(ref ReadOnlyMemory<byte> text, ref long line, int[] columns, TablePart place)
    {
        var rows = new List<string?[]>();
        var lines = new List<long>();
        var seen = new HashSet<int>();
        int skipped = 0;
        byte lineEnd = text.Span.Contains((byte)'\n') ? (byte)'\n' : (byte)'\r';
        for (; !text.IsEmpty && rows.Count < RowsFor(columns.Length); line++)
        {
            ReadOnlySpan<byte> row = text.Span[..(text.Span.IndexOf(lineEnd) is >= 0 and var end ? end + 1 : text.Length)];
            text = text[row.Length..];
            if ((row = row.Trim(" \t\r\n"u8)).IsEmpty) continue;
            try
            {
                rows.Add(ReadRow(row, columns, seen));
                lines.Add(line);
            }
            catch (Exception error) when (error is JsonException or InvalidOperationException)
            {
                string cause = error.Message.Split(" LineNumber")[0].TrimEnd('.');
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
        catch (JsonException) when (line.IndexOf("NaN"u8) >= 0 || line.IndexOf("Infinity"u8) >= 0)
        {
            // Python's json module writes these words, which are not JSON.
            string quoted = System.Text.RegularExpressions.Regex.Replace(
                Encoding.UTF8.GetString(line), """("(?>[^"\\]+|\\.)*")|(-?Infinity)|NaN""",
                static match => match.Groups[1].Success ? match.Value : match.Groups[2].Success ? $"\"{match.Value}\"" : "null");
            return ReadObject(Encoding.UTF8.GetBytes(quoted), columns, seen);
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
