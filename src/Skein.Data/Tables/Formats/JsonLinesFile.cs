using System.Text;
using System.Text.Json;
using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>
/// One JSON object per line. Rows may leave keys out, so opening reads the file once to find them all. Each block of an uncompressed file
/// is a part.
/// </summary>
internal sealed class JsonLinesFile : FileReader
{
    private static readonly JsonReaderOptions Syntax =
        new() { MaxDepth = 32, AllowTrailingCommas = true, CommentHandling = JsonCommentHandling.Skip };
    private readonly DataFile file;
    private readonly Dictionary<string, int> keys = [];
    private readonly List<string> names = [];

    // False during the first pass, which collects the keys.
    private readonly bool isOpen;

    public JsonLinesFile(DataFile file, TableOptions options) : base(file.Name, options, file.Folder)
    {
        (this.file, Names, Kinds) = (file, names, []);
        foreach (RawBatch batch in Read([], null))
        {
            if (names.Count > TableHeader.MaxColumns) break;
        }

        isOpen = true;
    }

    public override IEnumerable<RawBatch> Read(int[] columns, TablePart? part)
    {
        using var blocks = new TextBlocks(file.Open(), Name, Options.Encoding);
        if (blocks.CanSeek && part is { } start) blocks.Seek(start.Position, start.Line);
        while (blocks.MoveNext())
        {
            yield return ReadBlock(blocks, columns);
            if (blocks.CanSeek && part is not null) break;
        }
    }

    private RawBatch ReadBlock(TextBlocks blocks, int[] columns)
    {
        ReadOnlySpan<byte> text = blocks.Bytes.Span;
        if (!System.Text.Unicode.Utf8.IsValid(text))
        {
            var decoded = new char[text.Length];
            text = Encoding.UTF8.GetBytes(decoded, 0, blocks.Decode(decoded));
        }

        var rows = new List<string?[]>();
        var lines = new List<long>();
        var seen = new HashSet<int>();
        long line = blocks.Line - 1;
        int skipped = 0;
        foreach (Range range in text.Split(text.Contains((byte)'\n') ? (byte)'\n' : (byte)'\r'))
        {
            line++;
            if (text[range].Trim(" \t\r"u8).IsEmpty) continue;
            try
            {
                rows.Add(ReadRow(text[range], columns, seen));
                lines.Add(line);
            }
            catch (Exception error) when (error is JsonException or InvalidOperationException)
            {
                string cause = error.Message.Split(" LineNumber")[0].TrimEnd('.');
                Skip($"{Name}, line {line} is not a JSON object ({cause}); write one complete object per line", ref skipped);
            }
        }

        Cells[] cells =
            [.. columns.Select((column, at) => CellsOf(column, Column.FromTexts(names[column], [.. rows.Select(row => row[at])])))];
        return new(cells, rows.Count, new(Name, "line", 0, [.. lines]), blocks.CanSeek
            ? new(0, blocks.Offset, blocks.Line, 0)
            : default, skipped);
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
            if (!keys.TryGetValue(key, out int column))
            {
                if (isOpen) throw new JsonException($"the key {CellText.Quote(key)} appeared after the file was opened");
                keys[key] = column = names.Count;
                names.Add(key);
            }

            if (!seen.Add(column)) throw new JsonException($"it has the key {CellText.Quote(key)} twice");
            json.Read();
            int start = (int)json.TokenStartIndex, at = Array.BinarySearch(columns, column);
            json.Skip();
            if (at < 0 || json.TokenType == JsonTokenType.Null) continue;
            row[at] = json.TokenType == JsonTokenType.String
                ? json.GetString()
                : Encoding.UTF8.GetString(line[start..(int)json.BytesConsumed]);
        }

        return json.Read() ? throw new JsonException("it has text after the object") : row;
    }
}
