using System.Runtime.InteropServices;
using Skein.Data.Tables.Notation;
using Skein.Data.Tables.Shares;
using Skein.Preprocessing.Records;

namespace Skein.Data.Tables.Formats;

/// <summary>CSV and TSV files. Each block of an uncompressed file is a part.</summary>
internal sealed class CsvFile : FileReader
{
    private readonly CsvSource source;
    private readonly bool holdsRecords;
    private bool? contradictsTable;
    private LateMarks? lateMarks;

    public CsvFile(DataFile file, TableOptions options) : base(file.Name, options, file.Folder)
    {
        options.CheckQuoting();
        holdsRecords = options.Content is not null || RecordsFile.Is(file.Name);
        TableReading? remembered = options is { Quote: null, Escape: null } ? options.Trained : null;
        var settings = new CsvSettings
        {
            Separator = options.Separator,
            Decoding = options.ToDecoding(),
            HasHeader = options.HasHeader,
            DecimalMark = options.DecimalMark,
            Trained = options.Trained,
            Table = options.Evidence,
            KeepsEmptyRows = options.KeepsEmptyRows,
            KeepsMissingWords = options.KeepsMissingWords,
            DropsOpeningQuotes = options.DropsOpeningQuotes,
            IsolatesRows = options.IsolatesRows,
            KeepsFooter = holdsRecords,
            KeepsUnderline = options.KeepsUnderline || holdsRecords,
            Quote = holdsRecords ? '"' : options.Quote ?? remembered?.Quote,
            Escape = holdsRecords ? '"' : options.Escape ?? remembered?.Escape,
            SkipsDialectDetection = options.SkipsDialectDetection || options.Trained is { Unquoted: null },
        };
        source = new(file.Open, Name, settings, Notify);
        IsUnquoted = source.IsUnquoted;
        TableHeader header = source.Table.Header;
        Names = header.Names;
        IndexColumn = header.IndexColumn;
        DropsIndex = header.DropsIndex;
        UnnamedFields = header.UnnamedFields;
        bool isInDoubt = options.Evidence is null && Layout.MarkDoubt is not null && Enumerable.Range(0, Names.Count).Any(IsMarkOpen);
        Notices = isInDoubt ? Layout.Findings : header.Findings;
    }

    public CsvSource Source => source;

    public CsvTable Layout => source.Table;

    public override char? Separator => source.Separator;

    public override MarkSample SampleMark(int column) => Layout.MarkSamples[column];

    public override IEnumerable<RawBatch> Read(int[] columns, RowRange range)
    {
        using CsvReader reader = source.Open();
        CsvTable table = source.Table;
        bool canSeek = reader.Blocks.CanSeek;
        if (canSeek) reader.Blocks.Seek(range.Position, range.Line);
        var rows = new List<int>();
        Cells[] cells = [.. columns.Select(column => ColumnAt(column, table.Header.Fields[column]))];
        while (reader.Blocks.NextLine < range.End && reader.ReadBlock())
        {
            int skipped = 0;
            source.FindRows(reader, rows, problem => Skip(problem, ref skipped), range.First, range.End);
            TablePart place = canSeek ? new(0, reader.Blocks.Offset, reader.Blocks.Line, 0) : default;
            if (rows.Count + skipped > 0)
            {
                RowPlaces lines = rows.Count > 0 && reader.LineOf(rows[^1]) - reader.LineOf(rows[0]) == rows.Count - 1
                    ? new(Name, "line", reader.LineOf(rows[0]))
                    : new(Name, "line", 0, [.. rows.Select(reader.LineOf)]);
                yield return new(cells, rows.Count, lines, place, skipped);
            }

            if (canSeek && range.IsPart) break;
        }

        Cells ColumnAt(int column, int field)
        {
            Cells texts = CellsOf(column, 0, row => table.TextOf(reader, rows[row], field));
            return texts with
            {
                TryParseAll = values => reader.TryParseNumbers(CollectionsMarshal.AsSpan(rows), field, texts.Numbers, values),
                Locate = places => reader.Locate(CollectionsMarshal.AsSpan(rows), field, places),
                Written = holdsRecords ? null : row => table.WrittenTextOf(reader, rows[row], field),
            };
        }
    }

    public override IEnumerable<(FileBlock Start, long LastLine)> ListBlocks()
    {
        if (source.KnownLines is { } lines)
        {
            yield return (default, lines);
            yield break;
        }

        using CsvReader reader = source.Open();
        TextBlocks blocks = reader.Blocks;
        while (blocks.MoveNext(reader.Separator))
        {
            yield return (blocks.CanSeek ? new FileBlock(blocks.Offset, blocks.Line) : default, blocks.LastLine);
        }
    }

    public override FileSurvey Survey(ByteRange bytes, RowRange? start)
    {
        using CsvReader reader = source.Open();
        return reader.Blocks.CanSeek && !bytes.IsLast
            ? FileSurvey.OfText(reader.Blocks, reader.Separator, bytes, start)
            : base.Survey(bytes, start);
    }

    protected override NumberParser Detect(int column, int? rows, Func<int, ReadOnlySpan<char>> text)
    {
        MarkSample own = SampleMark(column);
        // Without a mark from the other columns, the parser asks at its first number with one.
        bool canWait = own == default && (Layout.IsWholeFile || Layout.Numbers[column].Mark == 0);
        if (Options is not { Evidence: { } table, DecimalMark: null } || canWait) return Layout.Numbers[column].Copy();
        char mark = own.Proven != 0 ? own.Proven : ChooseMark(column, table);
        table.Used.Add(Names[column], mark, Name);
        return mark == 0 ? Layout.Numbers[column].Copy() : new(mark);
    }

    protected override char FindLateMark(int column, bool fitsBoth)
    {
        if (SearchMarks() is not { } late) return '\0';
        char mark = ChooseLateMark(column, late);
        bool isRisky = late.HasReachedLimit || late.ByColumn.Count > 0 || source.Separator == ';';
        if (mark == 0 && fitsBoth && isRisky && Layout.MarkDoubt is null) Notify(LateMarks.NoteGuess(Names[column]));
        return mark;
    }

    private LateMarks? SearchMarks()
    {
        if (holdsRecords || Options is not { SettlesNotationPerTable: true, IsolatesRows: false }) return null;
        return lateMarks ??= Options.Evidence?.SearchMarks(source.Separator) ?? LateMarks.Search([source], source.Separator);
    }

    private bool IsMarkOpen(int column) => Layout.Numbers[column].Mark == 0 && SampleMark(column).Unclear is not null
        && (SearchMarks() is not { } late || ChooseLateMark(column, late) == 0);

    private char ChooseLateMark(int column, LateMarks late)
    {
        // A model that has seen no thousands may have learned these very numbers as fractions.
        bool keepsFractions = Options.KeepsEarlierReadings || Options.Trained?.Find(Names[column]) is { HasThousands: false };
        return late.AreInferred && keepsFractions ? '\0' : late.Choose(Names[column], source.Separator);
    }

    // As in a single file, the column itself counts first, then a model's training data, and then the other columns.
    private char ChooseMark(int column, TableEvidence table)
    {
        char ofFile = Layout.Numbers[column].Mark;
        // The usual CSV file needs no other, even if a column always has three decimals.
        bool isUsual = source.Separator == ',' && Layout.MarkSamples.Any(static sample => sample.Proven == '.');
        if (isUsual || Contradicts(table)) return ofFile;

        char ofColumn = table.FindMark(Separator, Names[column]);
        if (ofColumn != 0) return ofColumn;
        if (TrainedMarkOf(column) is not null) return ofFile;

        (char ofTable, Notice? doubt) = table.FindSharedMark(source.Separator);
        if (ofTable == 0 && ofFile == 0) ofTable = FindLateMark(column, fitsBoth: true);
        if (ofTable != 0) return ofTable;
        if (Layout.MarkDoubt is not null) Notify(doubt ?? Layout.MarkDoubt);
        return ofFile;
    }

    // Such a file has another writer, so its own columns are the better evidence.
    private bool Contradicts(TableEvidence table)
    {
        return contradictsTable ??= Layout.MarkSamples.Where(Differs).Any();

        bool Differs(MarkSample own, int column) =>
            own.Proven != 0 && table.FindMark(Separator, Names[column]) == (own.Proven == '.' ? ',' : '.');
    }
}
