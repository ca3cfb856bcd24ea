using Skein.Data.Csv;
using Skein.Data.Preprocessing;

namespace Skein.Data.Images;

/// <summary>How a local table lists images: one column has their paths, and another their labels.</summary>
/// <param name="Reading">How the table is read.</param>
/// <param name="Target">The column of labels; null to read none.</param>
/// <param name="Column">The column of paths; null for that of the training data, or else the first one that names images.</param>
internal sealed record ImageTable(TableOptions Reading, string? Target, string? Column = null)
{
    private const int Probed = 20;

    // A table often names its images without their extension.
    private static readonly string[] Endings =
        ["", ".png", ".jpg", ".jpeg", ".PNG", ".JPG", ".JPEG", ".webp", ".bmp", ".gif", ".tif", ".dcm", ".dicom", ".nii", ".nii.gz"];

    /// <summary>The columns that the user knows to be unused.</summary>
    public IReadOnlyList<string> Ignored { get; init; } = [];

    /// <summary>The columns that name an image's group, between commas; or null.</summary>
    public string? Group { get; init; }

    /// <summary>Whether the table may lack those columns, as test data may.</summary>
    public bool MayLackGroups { get; init; }

    /// <summary>Returns whether a path is a file that is neither an image nor a shard.</summary>
    public static bool IsOne(string path) => File.Exists(path) && !ImageSet.IsListed(path) && !ScanNames.IsBareDicomFile(path);

    /// <summary>Returns whether a table has nothing to learn from but paths of images and identifiers.</summary>
    public bool HasOnlyPaths(string path)
    {
        try
        {
            var table = Table.Open(path, Reading);
            string[] inputs = [.. Inputs(table)], named = Array.FindAll(inputs, static name => !TypeRules.KeyName().IsMatch(name));
            return named.Length <= 1 && (named.Length == 1 ? FindPaths(table, named) : FindColumn(table, path)) is not null;
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            // The task for tables reports it.
            return false;
        }
    }

    /// <summary>Lists the images in row order, and tells how the table was read. A row without a label gives an unlabeled image.</summary>
    /// <param name="path">The table.</param>
    /// <param name="trained">How the model's training table was read, or null. Its first column is that of the paths.</param>
    /// <param name="notice">Is told of unused columns, skipped rows and the table's layout.</param>
    /// <exception cref="InvalidDataException">A column is absent, or a row has no path.</exception>
    public (List<ImageEntry> Images, TableReading Reading) Read(string path, TableReading? trained, Action<Notice>? notice)
    {
        var table = Table.Open(path, Reading with { Trained = trained });
        string? known = trained?.Columns is [var recorded, ..] ? recorded.Name : null;
        string column = (Column is not null ? table.GetColumn(Column) : known is not null ? table.FindColumn(known) : null)
            ?? FindColumn(table, path)
            ?? throw new InvalidDataException($"{path} is not an image, and none of its columns has paths such as cat.png: name images");
        if (Column is null && known is not null && table.FindColumn(known) is null)
        {
            notice?.Invoke(NoticeCode.RenamedColumn,
                $"{path} lacks the column '{known}', which named the training images, so the paths are taken from '{column}'");
        }

        int skipped = 0;
        List<Notice> notices = [];
        string[] groupColumns = FindGroupColumns(table);
        string[] read = [column, .. Target is null ? [] : (string[])[Target], .. groupColumns];
        var rows = new List<(string File, string? Label, ulong Group)>();
        foreach (TableBatch batch in table.Read([.. read.Select(static name => new ColumnSpec(name, ColumnKind.Text))]))
        {
            skipped += batch.SkippedRows;
            Column[] groups = [.. batch.Columns.TakeLast(groupColumns.Length)];
            for (int row = 0; row < batch.RowCount; row++)
            {
                string? label = Target is null ? null : batch[1].Texts[row];
                // Tables that were made on Windows have backslashes.
                if (batch[0].Texts[row] is { } file) rows.Add((file.Replace('\\', '/'), label, CellKeys.HashGroup(groups, row)));
                else if (Reading.SkipBadRows) skipped++;
                else throw BatchConverter.BadRow($"{batch.Locate(row)}: the path '{column}' is missing; correct it");
            }

            if (batch.MissingWord is { } word && Target is not null)
            {
                notices.Add(NoticeCode.AmbiguousValues, $"in '{Target}', {LabelCheck.ExplainMissing(word)}");
            }
        }

        if (skipped > 0) notices.Add(NoticeCode.BadRows, $"skipped {Plural.Count(skipped, "bad row")} of {path}");
        foreach (Notice found in table.Findings.Union(notices)) notice?.Invoke(found);
        if (rows.Count == 0) throw new InvalidDataException($"{path} lists no image");
        if (Target is not null && Inputs(table).Except([column]).ToArray() is [var first, ..] unused)
        {
            notice?.Invoke(NoticeCode.UnusedColumn,
                $"{Plural.Count(unused.Length, "column")} of {path}, such as '{first}', "
                + $"{Plural.Choose(unused.Length, "is", "are")} not used: the model sees only the images");
        }

        string folder = FindFolder(path, [.. rows.Take(Probed).Select(static row => row.File)]);
        ColumnReading[] columns = [new(column), .. Target is null ? [] : (ColumnReading[])[new(table.GetColumn(Target))]];
        return (
            rows.ConvertAll(row => new ImageEntry(Locate(folder, row.File), row.Label) { Group = row.Group }),
            table.RecordReading(columns) with { Columns = columns, Target = columns.ElementAtOrDefault(1)?.Name });
    }

    /// <summary>Returns the first of the given columns whose first rows name images, or null.</summary>
    public static string? FindPaths(Table table, string[] columns) => First(table, columns, static cells => cells.All(ImageSet.IsImage));

    private static string? First(Table table, string[] columns, Func<string[], bool> fits) => columns.Length == 0
        ? null
        : table.Read([.. columns.Select(static name => new ColumnSpec(name, ColumnKind.Text))]).FirstOrDefault()?.Columns
            .FirstOrDefault(column => column.Texts.ToArray().OfType<string>().Take(Probed).ToArray() is [_, ..] cells && fits(cells))?.Name;

    private static string Locate(string folder, string file)
    {
        string path = Path.Combine(folder, file);
        return ImageSet.IsImage(file) ? path : Endings.Select(ending => path + ending).FirstOrDefault(File.Exists) ?? path;
    }

    private static string HomeOf(string table) => Path.GetDirectoryName(table) ?? "";

    private static string[] Beside(string table) => Directory.GetDirectories(HomeOf(table) is "" ? "." : HomeOf(table));

    // Paths start at the table or at the working directory. Bare names are often those of a folder beside it: train.csv, train_images/.
    private static string FindFolder(string table, string[] files)
    {
        if (HasFiles(HomeOf(table))) return HomeOf(table);
        if (HasFiles("")) return "";
        string stem = Path.GetFileNameWithoutExtension(table);
        string[] beside = [.. Beside(table).Where(HasFiles).Order(StringComparer.Ordinal)];
        string[] named = Array.FindAll(beside, folder => IsNamedAlike(Path.GetFileName(folder)));
        return (named.Length > 0 ? named : beside) switch
        {
            [var only] => only,
            [] => throw new InvalidDataException(
                $"{table} lists the image {files[0]}, which does not exist: write the paths relative to the table's folder"),
            var several => throw new InvalidDataException(
                $"{table} lists the image {files[0]}, which both {several[0]} and {several[1]} have: put the folder into the paths"),
        };

        bool HasFiles(string folder) => files.Any(file => File.Exists(Locate(folder, file)));

        bool IsNamedAlike(string folder) => folder.StartsWith(stem, StringComparison.OrdinalIgnoreCase)
            || (SplitNames.LastIn(stem) is { } split && SplitNames.LastIn(folder) == split);
    }

    // Without an extension, only the files can show that a column of identifiers names images.
    private string? FindColumn(Table table, string path) => FindPaths(table, [.. Inputs(table)]) ?? First(
        table, [.. Inputs(table).Where(static name => TypeRules.KeyName().IsMatch(name))],
        ids => ids.Distinct().Count() == ids.Length && Beside(path).Prepend(HomeOf(path))
            .Any(folder => ids.All(id => IsImageFile(Locate(folder, id)))));

    private static bool IsImageFile(string path) => (ImageSet.IsImage(path) && File.Exists(path)) || ScanNames.IsBareDicomFile(path);

    private string[] FindGroupColumns(Table table)
    {
        if (Group is null) return [];
        bool lacksGroups = table.ColumnsIn(Group).Any(name => table.FindColumn(name) is null);
        if (lacksGroups && MayLackGroups) return [];
        string[] groups = table.GetColumns(Group);
        if (Target is null || !groups.Contains(table.GetColumn(Target))) return groups;
        throw new InvalidDataException($"'{Target}' can be only one of --target and --group-column");
    }

    private IEnumerable<string> Inputs(Table table) => table.ColumnNames.Except(
        [.. Ignored.Concat(table.ColumnsIn(Group)).Append(Target ?? "").Select(table.FindColumn).OfType<string>()]);
}
