using Skein.Data.Tables.Shares;

namespace Skein.Data.Tables;

/// <summary>Matches the columns of a table's files by name.</summary>
internal sealed class TableSchema
{
    // The kind of each column that a typed format stores, with whole numbers counted as numbers, and the first file that has it.
    private readonly Dictionary<int, (ColumnKind Kind, string File)> storedKinds = [];
    private readonly HashSet<int> notText = [];

    public TableSchema(FileLayout[] files)
    {
        (First, Notices) = (files[0], [.. files[0].Notices]);
        foreach (FileLayout file in files) NameLookup.CheckUnique(file.Stored, file.Name);

        // JSON writers leave out null values, so a JSON Lines file may lack some columns.
        FileLayout widest = files.All(static file => file.Kinds is []) ? files.MaxBy(static file => ColumnsOf(file).Length)! : First;
        Lookup = new(Names = First.Declared ?? ColumnsOf(widest));
        if (Names.Count is 0 or > TableHeader.MaxColumns)
        {
            throw new InvalidDataException($"{First.Name} has {Names.Count} columns; a table has 1 to {TableHeader.MaxColumns}");
        }

        foreach (FileLayout file in files)
        {
            var own = new NameLookup(ColumnsOf(file));
            string[] extra = [.. ColumnsOf(file).Where(name => Lookup.IndexOf(name) < 0)];
            string[] absent = [.. Names.Where(name => own.IndexOf(name) < 0)];
            string difference = (absent.Length > 0 ? $" lacks {NameLookup.List(absent)}" : "")
                + (extra.Length > 0 ? $"{(absent.Length > 0 ? " and" : "")} adds {NameLookup.List(extra)}" : "");
            if (extra.Length > 0 || (absent.Length > 0 && file.Kinds is not []))
            {
                throw new InvalidDataException($"{file.Name}{difference}, unlike {widest.Name}; all files need the same columns");
            }

            if (absent.Length > 0 && Notices.Count == First.Notices.Count)
            {
                Notices.Add(NoticeCode.MissingValues, $"{file.Name}{difference}; those cells are missing");
            }

            notText.UnionWith(ColumnsOf(file).Where((_, at) => !file.StoresText.ElementAtOrDefault(at)).Select(Lookup.IndexOf));
            CheckKinds(file);
        }

        static string[] ColumnsOf(FileLayout file) => [.. file.Stored, .. file.Constants];
    }

    public FileLayout First { get; }

    public IReadOnlyList<string> Names { get; private set; }

    public NameLookup Lookup { get; private set; }

    public List<Notice> Notices { get; }

    /// <summary>Adds columns that no file has, whose cells are missing until the table computes them.</summary>
    /// <exception cref="InvalidDataException">A name is taken.</exception>
    public void Append(string[] names, string table) => Lookup = names.Intersect(Names).FirstOrDefault() is { } taken
        ? throw new InvalidDataException($"{table} has a column {CellText.Quote(taken)}, which --window computes: rename or remove it")
        : new(Names = [.. Names, .. names]);

    /// <summary>Whether every file that has a column stores it as strings, in a format with typed values.</summary>
    public bool StoresText(int column) => !notText.Contains(column);

    private void CheckKinds(FileLayout file)
    {
        foreach ((int at, ColumnKind? stored) in (file.Kinds ?? []).Index())
        {
            if (stored is null) continue;
            int column = Lookup.IndexOf(file.Stored[at]);
            ColumnKind kind = stored == ColumnKind.WholeNumber ? ColumnKind.Number : stored.Value;
            if (storedKinds.TryAdd(column, (kind, file.Name)) || storedKinds[column].Kind == kind) continue;
            throw new InvalidDataException(
                $"column '{Names[column]}' is {Describe(kind)} in {file.Name}, but {Describe(storedKinds[column].Kind)} in "
                + $"{storedKinds[column].File}; all files need the same schema");
        }

        static string Describe(ColumnKind kind) => (kind == ColumnKind.Text ? "" : "a ") + kind.ToString().ToLowerInvariant();
    }
}
