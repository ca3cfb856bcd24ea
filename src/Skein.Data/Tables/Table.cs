using System.Collections.Concurrent;
using Microsoft.ML;
using Skein.Data.Migrations;
using Skein.Data.Tables;
using Skein.Data.Tables.Notation;
using Skein.Data.Tables.Series;
using Skein.Data.Tables.Shares;
using Skein.Preprocessing.Inputs;
using Skein.Preprocessing.Series;

namespace Skein.Data;

/// <summary>
/// Rows with named columns in one or more files, read in batches with bounded memory. A table holds no file open between reads, and can
/// be read any number of times, also concurrently. Bad input throws <see cref="InvalidDataException"/> with the file, row and column.
/// </summary>
/// <example>
/// <code>
/// Table table = Table.Open("claims.csv");
/// foreach (TableBatch batch in table.Read(new("age", ColumnKind.Number), new("fraud", ColumnKind.Text)))
///     Console.WriteLine($"{batch[0].Numbers[0]} {batch[1].Texts[0]}");
/// </code>
/// </example>
public sealed class Table
{
    /// <summary>The target of a task without labels. Every table reads it as zeros at the end of a request, but lists it nowhere.</summary>
    internal const string NoTarget = ColumnMonitor.NoTarget;

    private const int MaxReadingNotices = 10;
    private readonly Source source;
    private readonly Lazy<(TableSchema Schema, FileSlice[] Slices)> content;
    private readonly ConcurrentDictionary<Notice, bool> conversionNotices = [];
    private readonly WindowColumns? windows;
    private readonly TimeColumns timeColumns;
    private readonly FirstValues firstValues;
    private MissingValues? missing;
    private ParsedColumns? kept;

    private Table(Source source, TableOptions options, ReadingGroup? group = null, FileSlice[]? share = null)
    {
        if (share is null) options = TableEvidence.Attach(options, source.Files);
        (this.source, Options, Group, Whole, DateOrders) = (source, options, group ?? ReadingGroup.Alone, this, new(this));
        timeColumns = new(this);
        firstValues = new(this);
        Files = [.. source.Files.Select(static file => file.Name)];
        missing = MissingValues.Of(options.AllMissing, options.KeepsPadding);
        content = new(() => Match(share ?? [.. source.OpenEach(options, downloadsAhead: true)]));
        if (share is not null || !options.DefersOpening) _ = content.Value;
        if (Window is { } window) windows = new(this, window, notice => conversionNotices.TryAdd(notice, true));
    }

    /// <summary>The path or pattern that was opened.</summary>
    public string Name => source.Name;

    /// <summary>The options that the table was opened with.</summary>
    public TableOptions Options { get; }

    /// <summary>The names of the files, in reading order.</summary>
    public IReadOnlyList<string> Files { get; }

    /// <summary>The columns as the first file spells and orders them, followed by the keys of <c>key=value</c> folders.</summary>
    public IReadOnlyList<string> ColumnNames => Schema.Names;

    /// <summary>
    /// Decisions that the user should be shown, such as skipped title rows or a dropped index column. Reading may append to them, for
    /// example when it reaches a row of totals.
    /// </summary>
    public IReadOnlyList<string> Notices => Findings.Texts(NoticeLevel.Note);

    internal IReadOnlyList<Notice> Findings => FindingsOf(ReadingGroup.Alone);

    /// <summary>The ranks among which the table is divided, if this is a share.</summary>
    internal ReadingGroup Group { get; }

    /// <summary>The table that this is a share of, or itself. If each host has its own files, it holds those of this host.</summary>
    internal Table Whole { get; private init; }

    internal DateOrders DateOrders { get; }

    internal IReadOnlyDictionary<string, ColumnUnit> SettledUnits => source.Units;

    internal IReadOnlyDictionary<string, string[]> SettledGapWords => source.GapWords;

    /// <summary>The window whose statistics are the last columns, or null. Such columns cannot be read by part.</summary>
    internal SeriesWindow? Window => Options.Window ?? Options.Trained?.Window;

    /// <summary>The column that holds pandas' index or R's row names, or null.</summary>
    internal string? IndexColumn => Schema.First.IndexColumn;

    /// <inheritdoc cref="FileReader.DropsIndex"/>
    internal bool DropsIndex => Schema.First.DropsIndex;

    /// <summary>The values of <see cref="TableOptions.Missing"/> that no cell has matched so far.</summary>
    internal IEnumerable<string> UnseenMissing => missing?.Unseen.Intersect(Options.Missing) ?? [];

    /// <summary>The column types that need no inference, in the order of <see cref="ColumnNames"/>; empty for most tables.</summary>
    internal ColumnType[] KnownTypes { get; private init; } = [];

    /// <summary>The number of these rows that the files' metadata counts. Text files have no such count.</summary>
    internal long DeclaredRows => Slices.Sum(static slice => slice.DeclaredRows);

    /// <summary>The size of the parsed columns that a share holds in memory.</summary>
    internal long ParsedBytes => kept?.HeldBytes ?? 0;

    /// <summary>The <see cref="Files"/> in their storage.</summary>
    internal DataFile[] StoredFiles => source.Files;

    /// <summary>The opened files that have these rows.</summary>
    internal IEnumerable<FileReader> Readers => Slices.Select(static slice => slice.Reader);

    /// <summary>Whether the format tells numbers from strings, unlike CSV.</summary>
    internal bool HasTypedValues => Schema.First.Kinds is not null;

    private TableSchema Schema => content.Value.Schema;

    private FileSlice[] Slices => content.Value.Slices;

    /// <summary>Opens CSV, TSV, Parquet, Arrow IPC, JSON Lines or xlsx data, and checks that all files have the same columns.</summary>
    /// <param name="path">
    /// A file, a folder (searched recursively), or a pattern with <c>*</c>, <c>?</c> or <c>**</c>; see also <see cref="ObjectStore"/>.
    /// </param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="FileNotFoundException">The path matches no table file.</exception>
    /// <exception cref="InvalidDataException">A file is not a table, or its columns differ from those of the first file.</exception>
    public static Table Open(string path, TableOptions? options = null)
    {
        var notices = new List<Notice>();
        return Open(path, options?.Content is { } content ? [content] : LocalFiles.Find(path, notices), options, notices);
    }

    /// <summary>Opens files from any storage as one table, in the given order.</summary>
    /// <param name="name">The table's name in messages.</param>
    /// <param name="files">At least one file.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="InvalidDataException">A file is not a table, or its columns differ from those of the first file.</exception>
    internal static Table FromFiles(string name, IReadOnlyList<DataFile> files, TableOptions? options = null) =>
        Open(name, files, options, []);

    /// <summary>Creates a table from columns of equal length, without copying them.</summary>
    /// <exception cref="ArgumentException">There are no columns, or their lengths differ.</exception>
    public static Table FromColumns(params IReadOnlyList<Column> columns) =>
        new(Source.InMemory("the table", options => new MemoryReader(columns, options)), new());

    /// <summary>Creates a table that streams the visible columns of an ML.NET data view.</summary>
    public static Table FromDataView(IDataView view) => new(Source.InMemory("the data view", _ => new DataViewReader(view)), new());

    /// <summary>
    /// Returns the table's spelling of a column name, or null if there is no such column. An exact match wins; otherwise letter case,
    /// spaces, hyphens and underscores are ignored.
    /// </summary>
    public string? FindColumn(string name) => Schema.Lookup.IndexOf(name) is >= 0 and var index ? ColumnNames[index] : null;

    /// <summary>Like <see cref="FindColumn"/>, but for a column that must exist.</summary>
    /// <exception cref="InvalidDataException">There is no such column; the message lists those that exist.</exception>
    public string GetColumn(string name) => name == NoTarget ? name : ColumnNames[IndexOf(name)];

    /// <summary>Splits a list such as <c>store,item</c> at the commas that are not part of a column's name. Null has no names.</summary>
    internal string[] ColumnsIn(string? list)
    {
        if (list?.Split(',') is not { } parts) return [];
        int taken = parts.Length;
        while (taken > 1 && !HasColumn(string.Join(',', parts[..taken]))) taken--;
        return [string.Join(',', parts[..taken]), .. taken < parts.Length ? ColumnsIn(string.Join(',', parts[taken..])) : []];
    }

    /// <summary>Like <see cref="GetColumn"/>, for each of the <see cref="ColumnsIn"/> a list.</summary>
    internal string[] GetColumns(string? list) => [.. ColumnsIn(list).Select(GetColumn).Distinct()];

    /// <summary>Reads the given columns of all rows, in order. Other columns are not converted, and in Parquet not read.</summary>
    /// <exception cref="InvalidDataException">A column is absent (thrown at once), or a row is bad (thrown when it is reached).</exception>
    public IEnumerable<TableBatch> Read(params IReadOnlyList<ColumnSpec> columns)
    {
        if (columns is [.., { Name: NoTarget }])
        {
            ColumnSpec[] stored = columns.Count > 1 ? [.. columns.SkipLast(1)] : [new(ColumnNames[0], ColumnKind.Text)];
            return Read(stored).Select(batch =>
                batch.With([.. batch.Columns.Take(columns.Count - 1), Column.FromNumbers(NoTarget, new double[batch.RowCount])]));
        }

        BatchConverter converter = ConverterFor(columns);
        return Convert(ReadRaw(converter.Indices), converter);
    }

    /// <summary>Reads the given columns of one part that <see cref="GetParts"/> returned. Parts can be read in any order.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a row is bad.</exception>
    internal IEnumerable<TableBatch> ReadPart(TablePart part, IReadOnlyList<ColumnSpec> columns)
    {
        BatchConverter converter = ConverterFor(columns);
        return Convert(Whole.Slices[part.File].Read(NamesOf(converter.Indices), missing, RowRange.Of(part)), converter);
    }

    /// <summary>Lists the parts of one file, in row order. This reads the file once, unless its metadata has the row counts.</summary>
    /// <param name="file">The index in <see cref="Files"/>.</param>
    /// <param name="columns">
    /// The columns that will be read, which decide the rows that <see cref="TableOptions.SkipBadRows"/> skips.
    /// </param>
    /// <exception cref="InvalidDataException">A column is absent, or a row is bad.</exception>
    internal IReadOnlyList<TablePart> GetParts(int file, IReadOnlyList<ColumnSpec> columns)
    {
        if (!Options.SkipBadRows && Whole.Slices[file].Reader.KnownParts is { } known)
        {
            return [.. known.Select(part => part with { File = file })];
        }

        BatchConverter converter = ConverterFor(Options.SkipBadRows ? columns : []);
        var parts = new List<TablePart>();
        foreach (RawBatch batch in Whole.Slices[file].Read(NamesOf(converter.Indices), missing, RowRange.All))
        {
            int rows = converter.Convert(batch).RowCount;
            if (parts.Count > 0 && parts[^1].Position == batch.Part.Position) parts[^1] = parts[^1] with { Rows = parts[^1].Rows + rows };
            else parts.Add(batch.Part with { File = file, Rows = rows });
        }

        return parts;
    }

    internal static Table FromTypedColumns(string name, params (Column Cells, ColumnType Type)[] columns) =>
        new(Source.InMemory(name, options => new MemoryReader([.. columns.Select(static column => column.Cells)], options)), new())
        {
            KnownTypes = [.. columns.Select(static column => column.Type)],
        };

    /// <summary>
    /// Returns this rank's consecutive rows, which may be none, as a table. Collective, and so is changing a share's options; reading it
    /// is not.
    /// </summary>
    /// <param name="group">The ranks.</param>
    /// <param name="keepsColumns">Whether columns stay parsed for further passes, until <see cref="Release"/>.</param>
    /// <exception cref="InvalidDataException">The hosts' data differ, a file is not a table, or the files' columns differ.</exception>
    internal Table ShareOf(ReadingGroup group, bool keepsColumns = true)
    {
        if (Whole != this) return Group == group ? this : Whole.ShareOf(group, keepsColumns);
        (int Rank, int Count) peers = source.IsStored ? DataCopies.Check(group, Name, source.Files) : group.Peers;
        List<Notice> notices = [.. source.Notices];
        if (peers != group.Peers) notices.Add(NoticeCode.UnusedOption, $"all hosts have the same data in {Name}, so its rows count once");
        FileSlice[] slices = FileDivision.Divide(group, peers, source.Files, bytes => bytes.IsWhole && content.IsValueCreated
            ? Slices[bytes.File].Reader
            : source.Open(source.Files[bytes.File], Options with { IsDivided = !bytes.IsWhole }));
        var share = new Table(source with { Notices = notices }, Options, group, slices) { Whole = this, KnownTypes = KnownTypes };
        if (keepsColumns && source.IsStored)
        {
            int localRanks = group.AllGather(Environment.MachineName).Count(static machine => machine == Environment.MachineName);
            share.kept = new(share.ColumnNames, share.missing, Options.KeptBytes ?? DataCache.ReadSize("SKEIN_DATA_MEMORY"), localRanks);
        }

        share.windows?.Prepare();
        return share;
    }

    /// <summary>Returns the share of slices that the caller has opened. It keeps no parsed columns. Collective.</summary>
    internal Table WithSlices(ReadingGroup group, FileSlice[] slices) => new(source, Options, group, slices) { Whole = this };

    /// <summary>Refuses files that differ between the ranks' hosts. Collective.</summary>
    /// <exception cref="InvalidDataException">They differ.</exception>
    internal void CheckCopies(ReadingGroup group) => DataCopies.Check(group, Name, source.Files);

    /// <summary>Returns some rows of one of the <see cref="Files"/> as a table, without opening the other files.</summary>
    /// <exception cref="InvalidDataException">There is no such file, or it is not a table.</exception>
    internal Table Select(string file, RowRange rows)
    {
        DataFile found = Array.Find(source.Files, one => one.Name == file) ?? throw new InvalidDataException($"{Name} has no file {file}");
        return new(source with { Files = [found] }, Options, share: [new(source.Open(found, Options), rows)]);
    }

    /// <summary>Frees the parsed columns of a share, which must not be in a pass. Later passes read its files again.</summary>
    internal void Release() => Interlocked.Exchange(ref kept, null)?.Release();

    /// <summary>Returns the <see cref="Findings"/> of all shares. Collective.</summary>
    internal IReadOnlyList<Notice> GatherFindings() => FindingsOf(Group);

    /// <summary>Returns the <see cref="UnseenMissing"/> of the whole table. Collective.</summary>
    internal string[] GatherUnseenMissing() => Options.Missing.Count == 0
        ? []
        : Group.AllGather(UnseenMissing.ToArray()).Aggregate(static (unseen, next) => [.. unseen.Intersect(next)]);

    /// <summary>Returns whether a sheet is named although no file is a workbook. Collective on a share.</summary>
    internal bool IgnoresSheet() =>
        Options.Sheet is not null && !Group.AllGather(Slices.Any(static slice => slice.Reader is ExcelFile)).Contains(true);

    /// <summary>Returns whether there is a column. Of a table that is not yet open, this reads only the start of the first file.</summary>
    internal bool HasColumn(string name)
    {
        if (content.IsValueCreated) return FindColumn(name) is not null;
        long length = source.Files[0].Length;
        FileReader first = source.Open(source.Files[0], Options with { IsDivided = true });
        if (first.Names is []) first.Adopt([first.Survey(new(0, 0, Math.Min(length, 1 << 20), length), RowRange.All)]);
        return new NameLookup(first.Names is [] ? source.Open(source.Files[0], Options).Names : first.Names).IndexOf(name) >= 0;
    }

    /// <summary>Whether a format with typed columns stores this one as strings.</summary>
    internal bool IsStoredAsText(int column) => Schema.StoresText(column);

    /// <summary>Whether the schema of a Parquet, Arrow or Delta Lake table declares a column as strings.</summary>
    internal bool IsDeclaredAsText(int column) => Schema.First is { Kinds: [_, ..] } or { Declared: not null } && IsStoredAsText(column);

    /// <summary>Whether a program has declared a column as strings, in the rows that it passed or in the files that it mapped.</summary>
    internal bool IsProgramString(string column) => Options.Strings.Contains(column) || Schema.First.ProgramStrings.Contains(column);

    /// <summary>Whether the schema of a Delta Lake table declares a column as strings.</summary>
    internal bool IsLakeString(int column) => Schema.First.Declared is not null && IsStoredAsText(column);

    /// <summary>Returns how this table is read, for a model to record. A table that was opened for a model keeps its record.</summary>
    internal TableReading RecordReading(IReadOnlyList<ColumnReading> columns)
    {
        TableReading reading = Options.Trained ?? new()
        {
            Encoding = Options.Encoding,
            Separator = Options.Separator,
            Quote = Options.Quote,
            Escape = Options.Escape,
            Unquoted = Options.SkipsDialectDetection ? null : Schema.First.IsUnquoted,
            Sheet = Options.Sheet,
            TypedPartitions = Options.TypesPartitionValues,
            DashedCents = Options.ReadsDashedCents,
            UnnamedFields = Schema.First.UnnamedFields,
            Columns = columns,
            Window = Window,
        };
        return reading with { Missing = Options.AllMissing.Any() ? [.. Options.AllMissing] : null };
    }

    /// <summary>Whether a column is stored as lists or structs, where an absent field cannot be told from a null.</summary>
    internal bool IsNested(string column) => Schema.First.NestedColumns.Contains(column);

    /// <summary>Returns whether a column exists and has any value. Files to be predicted often have an empty target column.</summary>
    internal bool HasValues(string column)
    {
        if (column == NoTarget) return true;
        if (FindColumn(column) is null) return false;
        return Read(new ColumnSpec(column, ColumnKind.Text)).Any(static batch => batch[0].Texts.ContainsAnyExcept((string?)null));
    }

    /// <summary>Returns this table as a model reads it: with the choices of its training data wherever the files leave one open.</summary>
    internal Table As(TableReading? trained, bool keepsEmptyRows = false) =>
        ReferenceEquals(trained, Options.Trained) && keepsEmptyRows == Options.KeepsEmptyRows
            ? this
            : Reopen(Options with { Trained = trained, KeepsEmptyRows = keepsEmptyRows });

    /// <summary>Returns the same files with other options. Collective on a share.</summary>
    internal Table Reopen(TableOptions options) => Whole == this
        ? new(source, options)
        : Whole.Reopen(options with { DefersOpening = true }).ShareOf(Group, keepsColumns: kept is not null);

    /// <summary>Returns this table as some data rules read it.</summary>
    internal Table Under(DataRuleSet rules) => Reopen(Options.Under(rules));

    /// <summary>Returns this table without <see cref="TableOptions.InfersUnits"/>.</summary>
    internal Table WithoutUnits() => Options.InfersUnits ? Reopen(Options with { InfersUnits = false }) : this;

    /// <summary>Records the inferred unit of a column, for all later passes over these files.</summary>
    internal void SettleUnit(string column, ColumnUnit unit) => source.Units[column] = unit;

    /// <summary>Returns the unit in which a column's numbers are read, or null.</summary>
    internal ColumnUnit? FindUnit(string column)
    {
        if (Options.Trained?.Find(column) is not { } trained)
        {
            return Options.InfersUnits ? source.Units.GetValueOrDefault(GetColumn(column)) : null;
        }

        return trained.Unit is { } unit ? unit with { DecimalMark = Options.DecimalMark ?? unit.DecimalMark } : null;
    }

    /// <summary>Records the inferred <see cref="ColumnReading.GapWords"/> of a column, for all later passes over these files.</summary>
    internal void SettleGapWords(string column, string[] words) => source.GapWords[column] = words;

    /// <summary>Returns the words that are missing among a column's numbers or dates, or null.</summary>
    internal IReadOnlyList<string>? FindGapWords(string column)
    {
        if (Options.Trained?.Find(column) is { } trained) return trained.GapWords;
        return Options.InfersGapWords ? source.GapWords.GetValueOrDefault(GetColumn(column)) : null;
    }

    /// <summary>Returns this table with the columns of a window. A share hands its parsed columns over.</summary>
    internal Table With(SeriesWindow window)
    {
        TableOptions options = Options with { Window = window };
        if (Whole == this) return Reopen(options);
        var share = new Table(source, options, Group, Slices) { Whole = Whole.Reopen(options with { DefersOpening = true }) };
        (share.missing, share.kept, kept) = (missing, kept, null);
        share.windows!.Prepare();
        return share;
    }

    /// <summary>Returns this table as an initial model reads it, also in the passes that know nothing of the model.</summary>
    internal Table ForRetraining(TableReading? trained, IReadOnlyList<ColumnSpec> inputs) =>
        Reopen(Options with { Trained = trained, InitialInputs = inputs });

    internal int IndexOf(string name)
    {
        int index = Schema.Lookup.IndexOf(name);
        if (index >= 0) return index;

        // A file of text alone gives no sign that its first row is data.
        bool mayLackHeader = Options.HasHeader is null && Schema.First is { Kinds: null, UnnamedFields: null }
            && (name.StartsWith("column_", StringComparison.Ordinal) || ColumnNames.Any(IsSentence));
        string advice = mayLackHeader ? "; if that row is data, --header false names the columns column_1, column_2 and so on" : "";
        if (Options.IsolatesRows && Schema.First.Kinds is null) advice = "; under differential privacy, the header must be the first row";
        throw new InvalidDataException($"{Name} has no column '{name}'; its columns are {NameLookup.List(ColumnNames)}{advice}");

        static bool IsSentence(string text) => text.AsSpan().Count(' ') >= 4;
    }

    internal IEnumerable<RawBatch> ReadRaw(int[] columns)
    {
        long rows = 0;
        string[] names = NamesOf(columns);
        foreach (RawBatch batch in Slices.SelectMany(slice => kept?.Read(slice, names) ?? slice.Read(names, missing, slice.Rows)))
        {
            RawBatch placed = batch with { Places = batch.Places with { Part = batch.Part } };
            yield return windows?.Fill(placed, columns, rows) ?? placed;
            rows += batch.Count;
            Options.Progress?.Invoke(rows);
        }
    }

    /// <summary>Reads rows of one of the <see cref="Files"/> that the caller has opened, even if they are in another share.</summary>
    internal IEnumerable<RawBatch> ReadRaw(FileSlice slice, int[] columns) => slice.Read(NamesOf(columns), missing, slice.Rows);

    /// <summary>Reads a column from the table's first row, even in a share, and opens each file only when it is reached.</summary>
    internal IEnumerable<RawBatch> ReadFromStart(int column) => Group.Size == 1
        ? ReadRaw([column])
        : (Whole.content.IsValueCreated ? Whole.Slices : source.OpenEach(Options))
            .SelectMany(slice => slice.Read([ColumnNames[column]], missing, slice.Rows));

    internal BatchConverter ConverterFor(IReadOnlyList<ColumnSpec> columns)
    {
        ArgumentNullException.ThrowIfNull(columns);
        return new(
            [.. columns.Select(WithDateOrder)], [.. columns.Select(column => IndexOf(column.Name))], Options, DateOrders, timeColumns,
            firstValues, FindUnit, FindGapWords, notice => conversionNotices.TryAdd(notice, true));

        ColumnSpec WithDateOrder(ColumnSpec column) => column is { Kind: ColumnKind.DateTime, DayFirst: null }
            && Options.InitialInputs.FirstOrDefault(input => FindColumn(input.Name) == FindColumn(column.Name)) is { } known
            ? column with { DayFirst = known.DayFirst }
            : column;
    }

    // Not Select: its First and ElementAt convert after disposing the reader, which owns the raw batch.
    private static IEnumerable<TableBatch> Convert(IEnumerable<RawBatch> batches, BatchConverter converter)
    {
        foreach (RawBatch batch in batches) yield return converter.Convert(batch);
    }

    private static Table Open(string name, IReadOnlyList<DataFile> files, TableOptions? options, List<Notice> notices)
    {
        ArgumentNullException.ThrowIfNull(files);
        options ??= new();
        if (options.DecimalMark is not (null or '.' or ',')) throw new ArgumentException("the decimal mark must be '.' or ','");
        DataFile[] filled = [.. files.Where(static file => !FileFormats.IsEmpty(file))];
        if (filled.Length == 0) throw new InvalidDataException($"{name} is empty");
        return new(new(name, filled, FileFormats.Open, notices), options);
    }

    private (TableSchema, FileSlice[]) Match(FileSlice[] slices)
    {
        FileLayout[] own = FileLayout.Distinct(slices.Select(slice => slice.Describe(Group.HasLocalData ? $" of rank {Group.Rank}" : "")));
        var schema = new TableSchema(FileLayout.Distinct(Group.AllGather(own).SelectMany(static files => files)));
        if (Window is { } window) schema.Append(window.AddedColumns(), Name);
        return (schema, slices);
    }

    private string[] NamesOf(int[] columns) => Array.ConvertAll(columns, column => ColumnNames[column]);

    private Notice[] FindingsOf(ReadingGroup group)
    {
        // Two notices of a cause show that it recurs.
        IEnumerable<KeyValuePair<string, Notice>> local = Readers
            .SelectMany(static reader => reader.ReadingNotices, static (reader, notice) => KeyValuePair.Create(reader.Name, notice))
            .GroupBy(static pair => FooterNotices.FindCause(pair.Value))
            .Take(MaxReadingNotices)
            .SelectMany(static same => same.Take(2));
        UsedMark[] marks = Options.Evidence?.Used.List() ?? [];
        Noticed[] all = group.AllGather(new Noticed(source.Notices, [.. local], [.. conversionNotices.Keys], marks));
        IEnumerable<Notice> ofFiles =
            all.SelectMany(static rank => rank.ByFile).GroupBy(static pair => pair.Key, static pair => pair.Value).SelectMany(InOrder);
        return ColumnNotices.Merge(
        [
            .. all.SelectMany(static rank => rank.Listing).Distinct(), .. Schema.Notices,
            .. FooterNotices.Merge(ofFiles).Take(MaxReadingNotices),
            .. UsedMarks.DescribeConflict(all.SelectMany(static rank => rank.Marks)),
            .. InOrder(all.SelectMany(static rank => rank.Conversion)),
        ]);

        static IEnumerable<Notice> InOrder(IEnumerable<Notice> notices) =>
            notices.Distinct().OrderBy(static notice => notice.Text, StringComparer.Ordinal);
    }

    private sealed record Noticed(List<Notice> Listing, KeyValuePair<string, Notice>[] ByFile, Notice[] Conversion, UsedMark[] Marks);

    private sealed record Source(
        string Name, DataFile[] Files, Func<DataFile, TableOptions, FileReader> Open, List<Notice> Notices, bool IsStored = true)
    {
        public ConcurrentDictionary<string, ColumnUnit> Units { get; } = [];

        public ConcurrentDictionary<string, string[]> GapWords { get; } = [];

        // Any length that has a byte for each rank divides the rows evenly.
        public static Source InMemory(string name, Func<TableOptions, FileReader> open) =>
            new(name, [new(name, int.MaxValue, static () => Stream.Null)], (_, options) => open(options), [], IsStored: false);

        public IEnumerable<FileSlice> OpenEach(TableOptions options, bool downloadsAhead = false) =>
            (downloadsAhead ? Files.DownloadAhead() : Files).Select(file => new FileSlice(Open(file, options), RowRange.All));
    }
}
