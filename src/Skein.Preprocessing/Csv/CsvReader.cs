using System.Buffers;
using System.Text;
using nietras.SeparatedValues;

namespace Skein.Preprocessing.Csv;

/// <summary>
/// Skein's CSV reader: splits a file into records, one block at a time. Empty records are dropped, fields are unquoted, and spaces
/// outside quotes are removed. <see cref="CsvTable"/> adds the header. Not thread-safe.
/// </summary>
internal sealed class CsvReader : IDisposable
{
    private static readonly SearchValues<char> QuotesAndSpaces = SearchValues.Create(['"', ' ', '\u00A0', TextBlocks.LiteralQuote]);
    private readonly List<(int First, int Fields, int Filled, long Line)> records = [];
    private (int Start, int Length)[] cells = ArrayPool<(int, int)>.Shared.Rent(1024);
    private char[] text = ArrayPool<char>.Shared.Rent(1);

    /// <summary>Takes ownership of <paramref name="stream"/>, and detects the separator unless it is given.</summary>
    public CsvReader(Stream stream, string name, char? separator = null)
        : this(stream, name, new CsvSettings { Separator = separator, SkipsDialectDetection = true })
    {
    }

    /// <summary>Prefers the separator of a model's training data to detection, if the first line has it.</summary>
    internal CsvReader(Stream stream, string name, CsvSettings settings)
    {
        Blocks = new(stream, name, settings.Decoding);
        ReadOnlySpan<byte> head = settings.Separator is null ? Blocks.Peek() : default;
        if (settings.IsolatesRows) head = TakeFirstLine(head.TrimStart("\r\n"u8));
        char? trained = settings.Trained?.Separator;
        bool hasTrained = trained is { } known && head.IndexOfAny((byte)known, (byte)'\n') is >= 0 and var at && head[at] == known;
        Separator = settings.Separator ?? (hasTrained ? trained!.Value : Detect(head, settings));
        if (settings is { Separator: null, Table: { } table } && !hasTrained) Separator = FollowTable(Separator, head, table);
    }

    /// <summary>The position in the file.</summary>
    public TextBlocks Blocks { get; }

    /// <summary>The field separator.</summary>
    public char Separator { get; }

    /// <summary>The number of records in the current block.</summary>
    public int Count => records.Count;

    /// <summary>The number of fields from which a record without values is kept. Null drops all of them.</summary>
    internal int? EmptyRowWidth { get; init; }

    /// <summary>The records of the current block that have a line break inside quotes.</summary>
    internal List<int> MultilineRecords { get; } = [];

    /// <summary>A field of the current block; empty if the record is shorter.</summary>
    public ReadOnlySpan<char> this[int record, int field]
    {
        get
        {
            (int first, int fields, _, _) = records[record];
            return field < fields ? text.AsSpan(cells[first + field].Start, cells[first + field].Length) : default;
        }
    }

    /// <summary>The number of the line on which a record starts.</summary>
    public long LineOf(int record) => records[record].Line;

    /// <summary>A record's number of fields (0 if it has an unclosed quote), and that number without empty fields at the end.</summary>
    public (int Fields, int Filled) WidthOf(int record) => (records[record].Fields, records[record].Filled);

    /// <summary>A record's fields as strings.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public string[] FieldsOf(int record)
    {
        var fields = new string[records[record].Fields];
        for (int field = 0; field < fields.Length; field++) fields[field] = this[record, field].ToString();
        return fields;
    }

    /// <summary>Whether a non-empty field was quoted.</summary>
    public bool IsQuoted(int record, int field) =>
        cells[records[record].First + field].Start is > 0 and var start && text[start - 1] == '"';

    /// <summary>Parses one field of records that all have it. Empty cells become NaN; returns false at any other non-number.</summary>
    public bool TryParseNumbers(ReadOnlySpan<int> rows, int field, NumberParser parser, Span<double> values)
    {
        var all = System.Runtime.InteropServices.CollectionsMarshal.AsSpan(records);
        for (int row = 0; row < rows.Length; row++)
        {
            (int start, int length) = cells[all[rows[row]].First + field];
            if (length == 0) values[row] = double.NaN;
            else if (ShortDecimal.TryParse(text, start, length, parser.Mark, out double value)) values[row] = value;
            else if (!parser.TryParse(text.AsSpan(start, length), out values[row])) return false;
        }

        return true;
    }

    /// <summary>Reads the next block, which may have no records. Returns false at the end of the file.</summary>
    /// <exception cref="InvalidDataException">A row is above the limit, or the file is damaged or not text.</exception>
    public bool ReadBlock()
    {
        records.Clear();
        MultilineRecords.Clear();
        if (!Blocks.MoveNext(Separator)) return false;
        Grow(ref text, Blocks.Bytes.Length, 0);
        int length = Blocks.Decode(text), at = 0, used = 0, ended = 0;
        long next = Blocks.Line;
        bool hasUnclosed = Blocks.HasUnclosedQuote;
        bool hasEscapes = Blocks.Style.HasEscape || Blocks.Bytes.Span.IndexOf("\"\""u8) >= 0 || Blocks.HasMasks;
        using SepReader reader = new Sep(Separator).Reader(static options =>
            options with { HasHeader = false, DisableColCountCheck = true })
            .From(new BlockReader(text.AsMemory(0, length)));
        foreach (SepReader.Row row in reader)
        {
            // Sep's fields tile the row, so their lengths locate them in this block's text, which outlives Sep's buffer.
            int fields = row.ColCount, filled = 0;
            bool isPlain = !row.Span.ContainsAny(QuotesAndSpaces);
            Grow(ref cells, used + fields, used);
            for (int field = 0; field < fields; field++)
            {
                int size = row[field].Span.Length;
                if ((cells[used + field] = isPlain ? (at, size) : Unquote(at, size, hasEscapes)).Item2 > 0) filled = field + 1;
                at += size + 1;
            }

            if (at < length && text[at - 1] == '\r' && text[at] == '\n') at++;
            long line = next;
            bool isOneLine = isPlain || !row.Span.ContainsAny('\n', '\r');
            next += isOneLine ? 1 : 1 + row.Span.Count('\n') + row.Span.Count('\r') - row.Span.Count("\r\n");
            if (filled == 0 && row.Span is not "\"\"" && !(fields >= EmptyRowWidth)) continue;
            bool isBroken = hasUnclosed && row.Span.Contains(TextBlocks.UnclosedQuote);
            if (!isOneLine) MultilineRecords.Add(records.Count);
            records.Add((used, isBroken ? 0 : fields, filled, line));
            used += fields;
            if (!row.Span.IsWhiteSpace() || fields > 1) ended = records.Count;
        }

        if (Blocks.Style.Quote is not ('"' or QuoteStyle.NoQuote)) RestoreQuotes(used, Blocks.Style.Quote);

        // A blank line is a row of a file with one column, but not at the end of the file.
        if (Blocks.IsLast) records.RemoveRange(ended, records.Count - ended);
        return true;
    }

    /// <summary>Enumerates the remaining records as strings, for small files of a known layout.</summary>
    public IEnumerable<string[]> ReadAll()
    {
        while (ReadBlock())
        {
            for (int record = 0; record < Count; record++) yield return FieldsOf(record);
        }
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        Blocks.Dispose();
        if (text.Length == 0) return;
        ArrayPool<char>.Shared.Return(text);
        ArrayPool<(int, int)>.Shared.Return(cells);
        (text, cells) = ([], []);
    }

    /// <summary>Returns the block's text, with the places in it of one field of records that all have it.</summary>
    internal char[] Locate(ReadOnlySpan<int> rows, int field, Span<(int Start, int Length)> places)
    {
        var all = System.Runtime.InteropServices.CollectionsMarshal.AsSpan(records);
        for (int row = 0; row < rows.Length; row++) places[row] = cells[all[rows[row]].First + field];
        return text;
    }

    /// <summary>Replaces a pooled array that is too short, and keeps its first elements.</summary>
    internal static void Grow<T>(ref T[] array, int size, int keep)
    {
        if (array.Length >= size) return;
        T[] larger = ArrayPool<T>.Shared.Rent(size);
        Array.Copy(array, larger, keep);
        ArrayPool<T>.Shared.Return(array);
        array = larger;
    }

    private static ReadOnlySpan<byte> TakeFirstLine(ReadOnlySpan<byte> text)
    {
        int end = text.IndexOfAny("\r\n"u8);
        return end < 0 ? text : text[..(end + 1)];
    }

    // A single row such as "1,a;b" fits two separators.
    private static char FollowTable(char own, ReadOnlySpan<byte> head, ITableLayout table)
    {
        ReadOnlySpan<byte> line = TakeFirstLine(head);
        bool hasRival = false;
        foreach (byte separator in "\t;|,"u8) hasRival |= separator != own && line.Contains(separator);
        if (!hasRival || head.Count((byte)'\n') >= CsvTable.FewRecords || table.JoinFirstRows() is not { } start) return own;
        return line.Count((byte)start.Separator) + 1 == start.Table.Header.Width ? start.Separator : own;
    }

    // The separator that gives the most records one width. Commas lose ties, because they are also decimal marks.
    private static char Detect(ReadOnlySpan<byte> head, CsvSettings settings)
    {
        if (head is [115, 101, 112, 61, var hint and (9 or (>= 32 and < 127 and not 34)), 10 or 13, ..]) return (char)hint;
        if (!head.ContainsAny("\t;| "u8)) return ',';
        byte[] sample = Encoding.ASCII.GetBytes(Encoding.ASCII.GetString(head));
        (char Separator, int Score) best = (',', 0);
        foreach (char separator in "\t;|, ")
        {
            if (!sample.Contains((byte)separator) || (separator == ' ' && best.Score > 0)) continue;
            if (separator == settings.Quote || separator == settings.Escape) continue;
            using var reader = new CsvReader(OpenSample(), "", separator);
            reader.Blocks.Dialect = new(OpenSample, separator, settings);
            reader.ReadBlock();
            int count = Math.Min(reader.Count, 200);
            (int width, int score) = reader.records.Take(count).CountBy(static record => record.Fields)
                .OrderBy(static pair => (pair.Value, pair.Key)).LastOrDefault();
            // Spaces separate only what R and NumPy write: quoted names or numbers.
            bool isPlausible = separator != ' ' || (score >= count - 1 && width > 1 && reader.records[0].Fields > 1
                && reader.FieldsOf(count - 1).Index()
                    .All(cell => reader.IsQuoted(count - 1, cell.Index) || NumberParser.IsNumber(cell.Item)));
            if (width > 1 && score > best.Score && isPlausible) best = (separator, score);
        }

        return best.Separator;

        MemoryStream OpenSample() => new(sample, 0, Math.Min(sample.Length, (256 << 10) - 1));
    }

    // Undoes the exchange that let Sep read another quote character.
    private void RestoreQuotes(int cellCount, char quote)
    {
        foreach ((int start, int length) in cells.AsSpan(0, cellCount))
        {
            foreach (ref char letter in text.AsSpan(start, length))
            {
                if (letter == quote) letter = '"';
                else if (letter == '"') letter = quote;
            }
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private (int Start, int Length) Unquote(int start, int length, bool hasEscapes)
    {
        if (length == 0 || hasEscapes) return Unquote(start, length);
        (char first, char last) = (text[start], text[start + length - 1]);
        return first is > '"' and not '\u00A0' && last is > '"' and not '\u00A0' ? (start, length)
            : first == '"' && last == '"' ? (start + 1, length - 2)
            : Unquote(start, length);
    }

    private (int Start, int Length) Unquote(int start, int length)
    {
        for (; length > 0 && text[start] is ' ' or '\u00A0'; length--) start++;
        while (length > 0 && text[start + length - 1] is ' ' or '\u00A0') length--;
        bool isQuoted = length > 1 && text[start] == '"';
        if (isQuoted) (start, length) = (start + 1, length - 2);
        Span<char> cell = text.AsSpan(start, length);
        char escape = isQuoted && Blocks.Style.HasEscape ? Blocks.Style.Escape!.Value : '"';
        if (!cell.ContainsAny('"', TextBlocks.LiteralQuote, escape)) return (start, length);
        int kept = 0;
        for (int at = 0; at < cell.Length; at++)
        {
            char next = cell[at];
            bool escapes = next == escape && at + 1 < cell.Length && (cell[at + 1] == escape || cell[at + 1] == TextBlocks.LiteralQuote);
            if (next == '"') at++;
            else if (escapes) next = cell[++at];
            cell[kept++] = next == TextBlocks.LiteralQuote ? '"' : next;
        }

        return (start, kept);
    }

    private sealed class BlockReader(ReadOnlyMemory<char> rest) : TextReader
    {
        public override int Read(Span<char> buffer)
        {
            int count = Math.Min(buffer.Length, rest.Length);
            rest.Span[..count].CopyTo(buffer);
            rest = rest[count..];
            return count;
        }
    }
}
