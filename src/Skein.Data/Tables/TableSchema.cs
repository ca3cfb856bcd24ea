using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>Matches the columns of a table's files by name, and adds those of <c>key=value</c> folders.</summary>
internal sealed class TableSchema
{
    private readonly (NameLookup Stored, NameLookup Keys, string?[] Values)[] files;

    // The kind of each column that a typed format stores, with whole numbers counted as numbers.
    private readonly Dictionary<int, ColumnKind> storedKinds = [];

    public TableSchema(IReadOnlyList<FileReader> readers, MissingValues? missing)
    {
        (Readers, Missing) = (readers, missing);
        files = new (NameLookup, NameLookup, string?[])[readers.Count];
        var columns = new string[readers.Count][];
        foreach ((int index, FileReader reader) in readers.Index())
        {
            NameLookup.CheckUnique(reader.Names, reader.Name);
            var stored = new NameLookup(reader.Names);
            string[][] pairs =
                [.. reader.Folder.Split('/').Select(static folder => Array.ConvertAll(folder.Split('=', 2), Uri.UnescapeDataString))
                .Where(pair => pair is [not "", _] && stored.IndexOf(pair[0]) < 0)];
            columns[index] = [.. reader.Names, .. pairs.Select(static pair => pair[0])];
            files[index] = (stored, new(pairs.Select(static pair => pair[0])),
                [.. pairs.Select(static pair => pair[1] is "__HIVE_DEFAULT_PARTITION__" or "NULL" ? null : pair[1])]);
        }

        // JSON writers leave out null values, so a JSON Lines file may lack some columns.
        int widest = readers.All(static reader => reader.Kinds is []) ? columns.Index().MaxBy(static file => file.Item.Length).Index : 0;
        Lookup = new(Names = columns[widest]);
        if (Names.Count is 0 or > TableHeader.MaxColumns)
        {
            throw new InvalidDataException($"{readers[0].Name} has {Names.Count} columns; a table has 1 to {TableHeader.MaxColumns}");
        }

        foreach ((int index, FileReader reader) in readers.Index())
        {
            string[] extra = [.. columns[index].Where(name => Lookup.IndexOf(name) < 0)];
            string[] absent = [.. Names.Where(name => files[index].Stored.IndexOf(name) < 0 && files[index].Keys.IndexOf(name) < 0)];
            string difference = (absent.Length > 0 ? $" lacks {NameLookup.List(absent)}" : "")
                + (extra.Length > 0 ? $"{(absent.Length > 0 ? " and" : "")} adds {NameLookup.List(extra)}" : "");
            if (extra.Length > 0 || (absent.Length > 0 && reader.Kinds is not []))
            {
                throw new InvalidDataException(
                    $"{reader.Name}{difference}, unlike {readers[widest].Name}; all files need the same columns");
            }

            if (absent.Length > 0 && Notices.Count == 0)
            {
                Notices.Add(NoticeCode.MissingValues, $"{reader.Name}{difference}; those cells are missing");
            }

            CheckKinds(reader);
        }
    }

    public IReadOnlyList<FileReader> Readers { get; }

    public IReadOnlyList<string> Names { get; private set; }

    public NameLookup Lookup { get; private set; }

    public MissingValues? Missing { get; }

    public List<Notice> Notices { get; } = [];

    /// <summary>Adds columns that no file has, whose cells are missing until the table computes them.</summary>
    /// <exception cref="InvalidDataException">A name is taken.</exception>
    public void Append(string[] names, string table) => Lookup = names.Intersect(Names).FirstOrDefault() is { } taken
        ? throw new InvalidDataException($"{table} has a column {CellText.Quote(taken)}, which --window computes: rename or remove it")
        : new(Names = [.. Names, .. names]);

    /// <summary>Whether every file that has a column stores it as strings, in a format with typed values.</summary>
    public bool StoresText(int column) => files.Index().All(file => file.Item.Stored.IndexOf(Names[column]) is >= 0 and var own
        ? Readers[file.Index].StoresText(own)
        : file.Item.Keys.IndexOf(Names[column]) < 0);

    public IEnumerable<RawBatch> Read(int file, int[] columns, TablePart? part)
    {
        (NameLookup stored, NameLookup keys, string?[] values) = files[file];
        int[] own = Array.ConvertAll(columns, column => stored.IndexOf(Names[column])),
            needed = [.. own.Where(static at => at >= 0).Distinct().Order()];
        return Readers[file].Read(needed, part).Select(batch => batch with
        {
            Columns = [.. own.Select((at, index) => at >= 0
                ? batch.Columns[Array.BinarySearch(needed, at)]
                : Cells.Constant(values.ElementAtOrDefault(keys.IndexOf(Names[columns[index]]))))
                .Select(cells => Missing is null ? cells : cells.Without(Missing, batch.Count))],
        });
    }

    private void CheckKinds(FileReader reader)
    {
        foreach ((int at, ColumnKind? stored) in (reader.Kinds ?? []).Index())
        {
            if (stored is null) continue;
            int column = Lookup.IndexOf(reader.Names[at]);
            ColumnKind kind = stored == ColumnKind.WholeNumber ? ColumnKind.Number : stored.Value;
            if (storedKinds.TryAdd(column, kind) || storedKinds[column] == kind) continue;
            FileReader first = Readers.First(other => other.Kinds is [_, ..] kinds
                && new NameLookup(other.Names).IndexOf(Names[column]) is >= 0 and var own && kinds[own] is not null);
            throw new InvalidDataException(
                $"column '{Names[column]}' is {Describe(kind)} in {reader.Name}, but {Describe(storedKinds[column])} in {first.Name}; "
                + "all files need the same schema");
        }

        static string Describe(ColumnKind kind) => (kind == ColumnKind.Text ? "" : "a ") + kind.ToString().ToLowerInvariant();
    }
}
