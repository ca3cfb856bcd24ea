using System.Globalization;
using System.IO.Compression;
using System.Text;
using ExcelDataReader;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Tables.Formats;

/// <summary>One worksheet of a workbook. Formulas are read as their saved results.</summary>
internal sealed class ExcelFile : FileReader
{
    private const string Format = "an xlsx workbook";
    private const long MaxBytes = 2L << 30, FreeBytes = 64 << 20, MaxRatio = 100, MaxTextRatio = 1000;
    private const int SampleRows = 200;
    private readonly DataFile file;
    private readonly TableHeader header;
    private readonly TableFooter footer;
    private readonly char?[] marks;
    private readonly MarkSample[] textSamples;
    private readonly int sheet;
    private readonly SheetExtent extent;

    static ExcelFile() => Encoding.RegisterProvider(CodePagesEncodingProvider.Instance);

    public ExcelFile(DataFile file, TableOptions options) : base(file.Name, options, file.Folder)
    {
        this.file = file;
        long bytes = Guard(Format, ExpandedBytes);
        if (bytes > Math.Clamp(file.Length * MaxRatio, FreeBytes, MaxBytes))
        {
            throw new InvalidDataException(
                $"{Name} expands to {bytes} bytes; the limits are 2 GiB and {MaxRatio} times its size: save it as CSV");
        }

        using IExcelDataReader reader = Open();
        var sheets = new List<(string Name, bool IsVisible, SheetExtent Extent, object?[][] Cells, string[][] Sample)>();
        do
        {
            SheetExtent used = Guard(Format, () => SheetExtent.Of(file, reader));
            var first = Rows(reader, used.StrayCell is null ? used : used with { Rows = SampleRows });
            object?[][] cells = [.. first.Take(SampleRows).Select(static row => row.Cells)];
            string[][] spelled = Array.ConvertAll(cells, static row => Array.ConvertAll(row, Spell));
            sheets.Add((reader.Name, reader.VisibleState == "visible", used, cells, spelled));
        }
        while (Guard(Format, reader.NextResult));

        // A sheet of notes has one column.
        var names = new NameLookup(sheets.Select(static one => one.Name));
        sheet = (options.Sheet ?? (options.Trained?.Sheet is { } trained && names.IndexOf(trained) >= 0 ? trained : null)) is { } wanted
            ? names.IndexOf(wanted)
            : sheets.Index().MaxBy(static one => (one.Item.Sample.Length > 0, one.Item.IsVisible,
                one.Item.Sample.Count(static row => row.Count(static cell => cell != "") > 1) > 1)).Index;
        string all = NameLookup.List([.. sheets.Select(static one => one.Name)]);
        if (sheet < 0) throw new InvalidDataException($"{Name} has no sheet '{options.Sheet}'; its sheets are {all}");
        if (options is { IsolatesRows: true, Sheet: null } && sheets.Count(static one => one.Sample.Length > 0) > 1)
        {
            throw RowIsolation.Refuse($"{Name} has the sheets {all}", "pass --sheet");
        }

        if ((extent = sheets[sheet].Extent).StrayCell is { } stray)
        {
            throw new InvalidDataException(
                $"{Name}, cell {stray} has a value far from the data, so the sheet '{sheets[sheet].Name}' spans {extent.Rows} rows and "
                + $"{extent.Columns} columns that are nearly all empty; delete the cell, or save the data as CSV");
        }

        var layout = new CsvSettings
        {
            HasHeader = options.HasHeader,
            Trained = options.Trained,
            KeepsUnderline = options.KeepsUnderline,
            IsolatesRows = options.IsolatesRows,
        };
        header = new(sheets[sheet].Sample, Name, layout, quotesFirstField: false, keepsRowNames: true);
        (Names, IndexColumn, UnnamedFields) = (header.Names, header.IndexColumn, header.UnnamedFields);
        DropsIndex = header.DropsIndex;
        Notices = sheets.Count == 1 || options.Sheet is not null
            ? header.Findings
            : [new(NoticeCode.TableLayout,
                $"reading the sheet '{sheets[sheet].Name}' of {Name}, which has {all} (--sheet selects another)"), .. header.Findings];
        footer = new(
            () => DataRows(keepsEmpty: false).Select(static row => (row.Number, Array.ConvertAll(row.Cells, Spell))),
            NoteFooter)
        {
            HasOtherFiles = options.Evidence is not null,
        };
        string[][] sample = sheets[sheet].Sample[header.Records..];
        marks = DetectMarks(sample);
        object?[][] stored = sheets[sheet].Cells[header.Records..];
        textSamples = [.. header.Fields.Select(field => MarkSample.Take(stored.Length, row => stored[row][field] as string))];
        string[] empty = [.. Names.Where((_, at) => sample.Length > 0 && sample.All(row => row[header.Fields[at]] == ""))];
        if (empty.Length == 0) return;
        // Libraries such as openpyxl write formulas without their results.
        Notices = [.. Notices, new(
            NoticeCode.MissingValues, $"the first rows of {Name} have no values for {NameLookup.List(empty)}; if those cells are formulas, "
            + "save the workbook in a spreadsheet program to store their results")];
    }

    public override IEnumerable<RawBatch> Read(int[] columns, RowRange range)
    {
        foreach ((long Number, object?[] Cells)[] chunk in DataRows(Options.KeepsEmptyRows).Chunk(RowsFor(extent.Columns)))
        {
            int skipped = 0;
            long end = footer.StartFor(Array.ConvertAll(chunk[^1].Cells, Spell));
            if (chunk[0].Number >= end) break;
            var rows = chunk.TakeWhile(row => row.Number < end).Where(row =>
            {
                // Cells left of the first column are a row index.
                bool fits = row.Cells.Skip(header.Fields[0]).Count(static cell => cell is not null)
                    == header.Fields.Count(field => row.Cells[field] is not null);
                if (!fits) Skip($"{Name}, row {row.Number} has a value in a column without a name; name the column", ref skipped);
                return fits;
            }).ToArray();
            Cells[] cells = [.. columns.Select(column =>
                CellsOf(column, ToColumn(column, [.. rows.Select(row => row.Cells[header.Fields[column]])])) with
                {
                    Written = row => rows[row].Cells[header.Fields[column]] as string,
                })];
            yield return new(cells, rows.Length, new(Name, "row", 0, [.. rows.Select(static row => row.Number)]), default, skipped);
        }
    }

    public override MarkSample SampleMark(int column) => textSamples[column];

    protected override NumberParser Detect(int column, int? rows, Func<int, ReadOnlySpan<char>> text)
    {
        if (Options.DecimalMark is null) Options.Evidence?.Used.Add(Names[column], textSamples[column].Proven, Name);
        return base.Detect(column, rows, text);
    }

    protected override char? DecimalMarkOf(int column) =>
        Options.DecimalMark ?? (Options.IsolatesRows ? '.' : marks[column] ?? FindTableMark(column) ?? TrainedMarkOf(column));

    private char? FindTableMark(int column)
    {
        char? mark = textSamples[column].Unclear is null ? null : Options.Evidence?.FindMark(Separator, Names[column]);
        return mark == 0 ? null : mark;
    }

    private void NoteFooter(long row, string what)
    {
        if (Options.IsolatesRows) throw RowIsolation.RefuseFooter(Name, $"{what} (row {row})");
        Notify(new(NoticeCode.TableLayout, $"skipped {what} at the end of {Name} (row {row})"));
    }

    // Only text has commas, so "2,5" or "1,234.5" anywhere shows how to read "1.234" in every column that fits that notation.
    private char?[] DetectMarks(string[][] sample)
    {
        string[] evidence = [.. sample.SelectMany(static row => row).Where(static cell => cell.Contains(','))];
        char[] shown = [.. ".,".Where(mark => evidence.Any(cell => Fits(cell, mark) && !Fits(cell, mark == '.' ? ',' : '.')))];
        return [.. header.Fields.Select(field =>
            shown is [var only] && sample.All(row => Fits(row[field], only) || !NumberParser.IsNumber(row[field])) ? only : (char?)null)];

        static bool Fits(string cell, char mark) => new NumberParser(mark).TryParse(cell, out _);
    }

    private Column ToColumn(int column, object?[] cells)
    {
        string name = Names[column];
        if (!Options.IsolatesRows && cells.All(static cell => cell is null or double))
        {
            return Column.FromNumbers(name, [.. cells.Select(static cell => cell as double? ?? double.NaN)]);
        }

        // Beside text with decimal commas, stored numbers take that notation, so that 1.234 is not read as a thousand.
        bool hasCommas = DecimalMarkOf(column) is { } mark ? mark == ',' : cells.Any(static cell =>
            cell is string text && text.Contains(',') && !new NumberParser('.').TryParse(text, out _) && NumberParser.IsNumber(text));
        return Column.FromTexts(name, [.. cells.Select(cell => Spell(cell) switch
        {
            var text when hasCommas && cell is double => text.Replace('.', ','),
            var text => CellText.IsMissing(text) && !Options.KeepsMissingWords ? null : text,
        })]);
    }

    private static string Spell(object? cell) => cell switch
    {
        // Excel stores times as fractions of a day, which are exact to about a millisecond.
        DateTime time => DateText.Format(Math.Round(DateText.Seconds(new(time.Ticks, TimeSpan.Zero)), 3)),
        bool flag => flag ? "TRUE" : "FALSE",
        _ => Convert.ToString(cell, CultureInfo.InvariantCulture) ?? "",
    };

    private IEnumerable<(long Number, object?[] Cells)> DataRows(bool keepsEmpty)
    {
        using IExcelDataReader reader = Open();
        for (int skip = 0; skip < sheet; skip++) Guard(Format, reader.NextResult);
        var empty = new object?[extent.Columns];
        long last = 0;
        foreach ((int index, (long Number, object?[] Cells) row) in Rows(reader, extent).Index())
        {
            if (index >= header.Records)
            {
                while (keepsEmpty && last > 0 && ++last < row.Number) yield return (last, empty);
                yield return row;
            }

            last = row.Number;
        }
    }

    private IEnumerable<(long Number, object?[] Cells)> Rows(IExcelDataReader reader, SheetExtent used)
    {
        long total = 0;
        for (long number = 1; number <= used.Rows && Guard(Format, reader.Read); number++)
        {
            var cells = new object?[used.Columns];
            long characters = 0;
            for (int at = 0; at < cells.Length; at++)
            {
                cells[at] = reader.GetValue(at) is var value and not string ? value : Trim(reader.GetString(at));
                characters += (cells[at] as string)?.Length ?? 0;
            }

            if (characters > TextBlocks.MaxRowBytes)
            {
                throw new InvalidDataException(
                    $"{Name}, row {number} is longer than the limit of {TextBlocks.MaxRowBytes} characters for a row or cell; shorten it");
            }

            // A workbook stores a repeated text once, so its size does not bound that of its cells.
            if ((total += characters) > Math.Max(FreeBytes, MaxTextRatio * file.Length))
            {
                throw new InvalidDataException(
                    $"{Name}, row {number}: long repeated cells expand beyond the limit of 1,000 times the file's size; shorten them");
            }

            if (cells.Any(static cell => cell is not null)) yield return (number, cells);
        }

        static string? Trim(string text) => string.IsNullOrWhiteSpace(text) ? null : text.Trim();
    }

    private IExcelDataReader Open() => Guard(Format, () => ExcelReaderFactory.CreateReader(file.Open()));

    private long ExpandedBytes()
    {
        using Stream stream = file.Open();
        if (stream.ReadByte() != 'P') return file.Length;
        using var zip = new ZipArchive(stream);
        if (!zip.Entries.Any(static entry => entry.FullName.StartsWith("xl", StringComparison.OrdinalIgnoreCase)))
        {
            throw new InvalidDataException($"{Name} is a zip archive, not {Format}; unpack it, or save it as xlsx or CSV");
        }

        return zip.Entries.Sum(static entry => entry.Length);
    }
}
