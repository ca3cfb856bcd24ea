namespace Skein.Data.Images;

/// <summary>How a local table lists images: one column has their paths, and another their labels.</summary>
/// <param name="Reading">How the table is read.</param>
/// <param name="Target">The column of labels; null to read none.</param>
/// <param name="Column">The column of paths; null for the first one that names an image.</param>
internal sealed record ImageTable(TableOptions Reading, string? Target, string? Column = null)
{
    private const int Probed = 20;

    /// <summary>The columns that the user knows to be unused.</summary>
    public IReadOnlyList<string> Ignored { get; init; } = [];

    /// <summary>Returns whether a path is a file that is neither an image nor a shard.</summary>
    public static bool IsOne(string path) => File.Exists(path) && !ImageSet.IsListed(path);

    /// <summary>Returns whether a table has nothing to learn from but paths of images and identifiers.</summary>
    public bool HasOnlyPaths(string path)
    {
        try
        {
            var table = Table.Open(path, Reading);
            string[] inputs = [.. Inputs(table)], named = Array.FindAll(inputs, static name => !TypeRules.KeyName().IsMatch(name));
            return named.Length <= 1 && FindPaths(table, named.Length == 1 ? named : inputs) is not null;
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            // The task for tables reports it.
            return false;
        }
    }

    /// <summary>Lists the images in row order. A row without a label gives an image without one.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a row has no path.</exception>
    public List<ImageEntry> Read(string path, Action<string>? notice)
    {
        var table = Table.Open(path, Reading);
        string column = Column is not null ? table.GetColumn(Column) : FindPaths(table, [.. Inputs(table)])
            ?? throw new InvalidDataException($"{path} is not an image, and none of its columns has paths such as cat.png: name images");
        ColumnSpec paths = new(column, ColumnKind.Text);
        var rows = new List<(string File, string? Label)>();
        foreach (TableBatch batch in Target is null ? table.Read(paths) : table.Read(paths, new(Target, ColumnKind.Text)))
        {
            for (int row = 0; row < batch.RowCount; row++)
            {
                string file = batch[0].Texts[row]
                    ?? throw new InvalidDataException($"{batch.Locate(row)}: the path '{column}' is missing; correct or remove the row");
                // Tables that were made on Windows have backslashes.
                rows.Add((file.Replace('\\', '/'), Target is null ? null : batch[1].Texts[row]));
            }
        }

        if (rows.Count == 0) throw new InvalidDataException($"{path} lists no image");
        if (Target is not null && Inputs(table).Except([column]).ToArray() is [var first, ..] unused)
        {
            notice?.Invoke($"{unused.Length} column(s) of {path}, such as '{first}', are not used: the model sees only the images");
        }

        string folder = FindFolder(path, [.. rows.Take(Probed).Select(static row => row.File)]);
        return rows.ConvertAll(row => new ImageEntry(Path.Combine(folder, row.File), row.Label));
    }

    /// <summary>Returns the first of the given columns whose first rows name images, or null.</summary>
    public static string? FindPaths(Table table, string[] columns) => columns.Length == 0
        ? null
        : table.Read([.. columns.Select(static name => new ColumnSpec(name, ColumnKind.Text))]).FirstOrDefault()?.Columns
            .FirstOrDefault(static column => column.Texts.ToArray().OfType<string>().Take(Probed).ToArray() is [_, ..] cells
                && cells.All(ImageSet.IsImage))?.Name;

    // Paths start at the table or at the working directory. Bare names are often those of a folder beside it: train.csv, train_images/.
    private static string FindFolder(string table, string[] files)
    {
        string home = Path.GetDirectoryName(table) ?? "", stem = Path.GetFileNameWithoutExtension(table);
        if (HasFiles(home)) return home;
        if (HasFiles("")) return "";
        string[] beside = [.. Directory.GetDirectories(home == "" ? "." : home).Where(HasFiles).Order(StringComparer.Ordinal)];
        string[] named = [.. beside.Where(folder => Path.GetFileName(folder).StartsWith(stem, StringComparison.OrdinalIgnoreCase))];
        return (named.Length > 0 ? named : beside) switch
        {
            [var only] => only,
            [] => throw new InvalidDataException(
                $"{table} lists the image {files[0]}, which does not exist: write the paths relative to the table's folder"),
            var several => throw new InvalidDataException(
                $"{table} lists the image {files[0]}, which both {several[0]} and {several[1]} have: put the folder into the paths"),
        };

        bool HasFiles(string folder) => files.Any(file => File.Exists(Path.Combine(folder, file)));
    }

    private IEnumerable<string> Inputs(Table table) =>
        table.ColumnNames.Except([.. Ignored.Append(Target ?? "").Select(table.FindColumn).OfType<string>()]);
}
