using System.Text.RegularExpressions;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;
using Skein.Data.Preprocessing.Checks;
using Skein.Data.Tables;
using Skein.Data.Tables.Inference;

namespace Skein.Data.Images;

/// <summary>How a local table lists images: one column has their paths or their <see cref="CaseFiles">cases</see>.</summary>
/// <remarks>Its paths are relative to its folder or to a folder beside it, and may lack their extensions.</remarks>
/// <param name="Reading">How the table is read.</param>
/// <param name="Target">The column of labels; null to read none.</param>
/// <param name="Column">The column of paths; null for that of the training data, or else the first one that names images.</param>
internal sealed partial record ImageTable(TableOptions Reading, string? Target, string? Column = null)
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
            string[] inputs = [.. Inputs(table)];
            string[] named = Array.FindAll(inputs, static name => !TypeRules.KeyName().IsMatch(name));
            if (named is []) return FindColumn(table, path) is not null;
            if (named.Length == 1 && FindPaths(table, named) is not null) return true;
            return named.All(CaseName().IsMatch) && FindCaseColumn(table, path) is not null;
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
        var rows = new List<ImageRow>();
        foreach (TableBatch batch in table.Read([.. read.Select(static name => new ColumnSpec(name, ColumnKind.Text))]))
        {
            skipped += batch.SkippedRows;
            Column[] groups = [.. batch.Columns.TakeLast(groupColumns.Length)];
            for (int row = 0; row < batch.RowCount; row++)
            {
                string? label = Target is null ? null : batch[1].Texts[row];
                if (batch[0].Texts[row] is { } file) rows.Add(new(ToSlashes(file), label, CellKeys.HashGroup(groups, row)));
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

        ColumnReading[] columns = [new(column), .. Target is null ? [] : (ColumnReading[])[new(table.GetColumn(Target))]];
        return (
            ListImages(path, rows, notice),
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

    // Tables that were made on Windows have backslashes.
    private static string ToSlashes(string path) => path.Replace('\\', '/');

    private static string HomeOf(string table) => Path.GetDirectoryName(table) ?? "";

    private static string[] Beside(string table) => Directory.GetDirectories(HomeOf(table) is "" ? "." : HomeOf(table));

    // Paths start at the table or at the working directory. Bare names are often those of a folder beside it: train.csv, train_images/.
    private static string? FindFolder(string table, string[] files, Func<string, bool> exists)
    {
        if (HasFiles(HomeOf(table))) return HomeOf(table);
        if (HasFiles("")) return "";
        string stem = Path.GetFileNameWithoutExtension(table);
        string[] beside = [.. Beside(table).Where(HasFiles).Order(StringComparer.Ordinal)];
        string[] named = Array.FindAll(beside, folder => IsNamedAlike(Path.GetFileName(folder)));
        return (named.Length > 0 ? named : beside) switch
        {
            [var only] => only,
            [] => null,
            var several => throw new InvalidDataException(
                $"{table} lists the image {files[0]}, which both {several[0]} and {several[1]} have: put the folder into the paths"),
        };

        bool HasFiles(string folder) => files.Any(file => exists(Locate(folder, file)));

        bool IsNamedAlike(string folder) => folder.StartsWith(stem, StringComparison.OrdinalIgnoreCase)
            || (SplitNames.LastIn(stem) is { } split && SplitNames.LastIn(folder) == split);
    }

    private List<ImageEntry> ListImages(string table, List<ImageRow> rows, Action<Notice>? notice)
    {
        string[] probed = [.. rows.Take(Probed).Select(static row => row.Name)];

        // Case 7 is the folder 7, and not the slice 7.png of any case.
        bool areFolders = probed.All(name => Directory.Exists(Locate(HomeOf(table), name)));
        string? folder = areFolders ? null : FindFolder(table, probed, File.Exists);
        string? start = FindCaseFolder(table, probed, folder);
        if (folder is not null && start is null)
        {
            return rows.ConvertAll(row => new ImageEntry(Locate(folder, row.Name), row.Label) { Group = row.Group, IsChosen = true });
        }

        if (start is null && !AreIdentifiers(table, probed))
        {
            throw new InvalidDataException(
                $"{table} lists the image {probed[0]}, which does not exist: write the paths relative to the table's folder");
        }

        CaseFiles cases = start is null
            ? CaseFiles.ListByIdentifier(HomeOf(Path.GetFullPath(table)))
            : CaseFiles.ListByPath(start, rows.Select(static row => row.Name));
        return cases.Label(table, rows, Reading.SkipBadRows, notice);
    }

    // P7 names the folder images/P7 rather than its mask, masks/P7.nii.gz.
    private static string? FindCaseFolder(string table, string[] names, string? ofFiles) =>
        ofFiles is null || ScanNames.IsNifti(Locate(ofFiles, names[0])) ? FindFolder(table, names, Directory.Exists) : null;

    private static bool AreIdentifiers(string table, string[] names) =>
        !names.Any(ImageSet.IsImage) && CaseFiles.HasAny(HomeOf(Path.GetFullPath(table)), names);

    private string? FindColumn(Table table, string path) =>
        FindPaths(table, [.. Inputs(table)]) ?? FindFileColumn(table, path) ?? FindCaseColumn(table, path);

    // Without an extension, only the files can show that a column of identifiers names images.
    private string? FindFileColumn(Table table, string path) => First(
        table, [.. Inputs(table).Where(static name => TypeRules.KeyName().IsMatch(name))],
        ids => ids.Distinct().Count() == ids.Length && Beside(path).Prepend(HomeOf(path))
            .Any(folder => ids.All(id => IsImageFile(Locate(folder, id)))));

    // A row that names a patient and a series labels the series.
    private string? FindCaseColumn(Table table, string path)
    {
        IEnumerable<string> columns = Inputs(table).Concat(table.ColumnsIn(Group).Select(table.FindColumn).OfType<string>())
            .Where(static name => CaseName().IsMatch(name) || TypeRules.KeyName().IsMatch(name))
            .OrderByDescending(static name => name.Contains("series", StringComparison.OrdinalIgnoreCase))
            .ThenByDescending(static name => name.Contains("study", StringComparison.OrdinalIgnoreCase));
        return columns.FirstOrDefault(column => First(table, [column], names => NameCases(names, CaseName().IsMatch(column))) is not null);

        // Only a column that is named for cases justifies a search of the table's whole folder.
        bool NameCases(string[] cells, bool maySearch)
        {
            string[] names = Array.ConvertAll(cells, ToSlashes);
            if (2 * names.Distinct().Count() <= names.Length) return false;
            if (FindFolder(path, names, Directory.Exists) is not { } start) return maySearch && AreIdentifiers(path, names);
            return names.Select(name => Path.Combine(start, name)).Any(ImageSet.Holds);
        }
    }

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

    [GeneratedRegex(
        @"^(patient|subject|case|study|exam|series|scan|folder|dir|directory|path)[\W_]?(instance)?[\W_]?(u?id|folder|dir|path)?$",
        RegexOptions.IgnoreCase)]
    private static partial Regex CaseName();
}

/// <summary>A row of an <see cref="ImageTable"/>.</summary>
/// <param name="Name">Its image or case.</param>
/// <param name="Label">Its label, or null.</param>
/// <param name="Group">See <see cref="ImageEntry.Group"/>.</param>
internal readonly record struct ImageRow(string Name, string? Label, ulong Group);
