using Skein.Data.Images.Volumes;
using Skein.Data.Tables;

namespace Skein.Data.Images.Cases;

/// <summary>Finds the images of the patients, studies or series that the rows of a table name.</summary>
/// <remarks>
/// A row without images is an error, unless bad rows are skipped. The split keeps each case together, and all cases of one patient.
/// </remarks>
internal sealed class CaseFiles
{
    private readonly string root;
    private readonly string[] others;
    private readonly ImageEntry[] images;
    private readonly string? start;
    private readonly ILookup<string, ImageEntry> byFolder;
    private readonly ILookup<string, string> foldersByName;
    private readonly ILookup<ulong, ImageEntry> byIdentifier;

    /// <param name="root">The folder that holds all cases.</param>
    /// <param name="start">The folder at which the paths of cases start; null if rows have identifiers.</param>
    private CaseFiles(string root, string? start)
    {
        this.root = root;
        this.start = start;
        string[] all = LocalFiles.List(root, ImageSet.IsHidden).Names;
        HashSet<string> bare = [.. ScanNames.FindBareDicom(remote: null, root, all)];
        ILookup<bool, string> areImages = all.ToLookup(name => bare.Contains(name) || ImageSet.IsImage(name));
        others = [.. areImages[false]];

        // Only images are pinned, because the run's own folder may lie beside the table.
        string[] names = PinnedFiles.List("cases", root, () => [.. areImages[true]]);
        images = Array.ConvertAll(names, name => new ImageEntry(LocalFiles.Join(root, name), label: null));
        byFolder = IndexImages(at => ListFolders(names[at]));
        foldersByName = byFolder.ToLookup(static folder => Path.GetFileName(folder.Key), static folder => folder.Key);
        if (start is null) ArchiveExport.Identify(images);
        byIdentifier = IndexImages(at => images[at].Identity?.Identifiers ?? []);
    }

    /// <summary>Lists cases that are folders, given their paths from <paramref name="start"/>. One of them must exist.</summary>
    /// <exception cref="InvalidDataException">They share no folder.</exception>
    public static CaseFiles ListByPath(string start, IEnumerable<string> cases)
    {
        string[] folders = [.. cases.Select(name => Path.Combine(start, name)).Where(Directory.Exists).Select(ToFullFolder)];
        int common = folders.Min(folder => folder.AsSpan().CommonPrefixLength(folders[0]));
        string? shared = common == 0 ? null : Path.GetDirectoryName(folders[0][..common]);
        if (shared is not null && Path.GetDirectoryName(shared) is not null) return new(shared, start);
        throw new InvalidDataException($"the cases, such as {folders[0]}, share no folder: move or link them into one");

        static string ToFullFolder(string path) => Path.TrimEndingDirectorySeparator(Path.GetFullPath(path)) + Path.DirectorySeparatorChar;
    }

    /// <summary>Lists the cases below a folder by the identifiers in their DICOM headers, or else by the names of their folders.</summary>
    public static CaseFiles ListByIdentifier(string folder) => new(folder, start: null);

    /// <summary>Returns whether that would find any of some cases. It stops at the first.</summary>
    public static bool HasAny(string folder, string[] cases)
    {
        HashSet<ulong> identifiers = [.. cases.Select(static name => CellKeys.Hash(name))];
        foreach (string name in LocalFiles.Enumerate(folder, ImageSet.IsHidden))
        {
            var file = new ImageEntry(LocalFiles.Join(folder, name), label: null);
            if (!ImageSet.IsImage(name) && !ScanNames.IsBareDicomFile(file.Path)) continue;
            if (name.Split('/').Intersect(cases).Any()) return true;
            if (file.IsDicom && identifiers.Overlaps(DicomIdentity.Read(file).Identifiers)) return true;
        }

        return false;
    }

    /// <summary>Returns the images of a case, which may be none.</summary>
    public ImageEntry[] Find(string name)
    {
        if (start is not null)
        {
            string folder = Path.GetRelativePath(root, Path.Combine(start, name)).Replace(Path.DirectorySeparatorChar, '/');
            return folder == "." ? images : [.. byFolder[folder.TrimEnd('/')]];
        }

        ulong identifier = CellKeys.Hash(name);
        if (byIdentifier.Contains(identifier)) return [.. byIdentifier[identifier]];
        return foldersByName[name].ToArray() is [var only] ? [.. byFolder[only]] : [];
    }

    /// <summary>Returns the images of all rows with their labels, and counts the other files.</summary>
    /// <exception cref="InvalidDataException">A case has no images, or two rows disagree about a file.</exception>
    public List<ImageEntry> Label(string table, IReadOnlyList<ImageRow> rows, bool skipBad, Action<Notice>? notify)
    {
        OrderedDictionary<ImageEntry, ImageRow> named = [];
        List<ImageEntry> previews = [];
        List<int> absent = [];
        foreach ((int at, ImageRow row) in rows.Index().DistinctBy(static row => row.Item))
        {
            ImageEntry[] files = Find(row.Name);
            if (files is []) absent.Add(at + 1);
            bool hasDicom = files.Any(static file => file.IsDicom);
            foreach (ImageEntry file in files)
            {
                if (hasDicom && !file.IsDicom) previews.Add(file);
                else if (!named.TryAdd(file, row)) throw RefuseOverlap(table, at + 1, file);
            }
        }

        ReportAbsent(table, absent, skipBad && named.Count > 0, notify);
        UnusedFiles.Note(previews, "previews or masks beside a case's DICOM files", notify);
        UnusedFiles.Note(images.Except(named.Keys).Except(previews), $"of cases without a row in {table}", notify);
        UnusedFiles.Note(others.Where(IsInExport).Select(name => LocalFiles.Join(root, name)), UnusedFiles.NoImages, notify);
        return [.. named.Select(static one => Describe(one.Key, one.Value))];

        bool IsInExport(string name) => !IsTable(name) && ListFolders(name).Take(1).All(byFolder.Contains);

        bool IsTable(string name) => LocalFiles.Join(root, name) == Path.GetFullPath(table);
    }

    private static ImageEntry Describe(ImageEntry file, ImageRow row) =>
        new(file.Path, row.Label) { Case = row.Name, Group = row.Group, Identity = file.Identity };

    private static InvalidDataException RefuseOverlap(string table, int row, ImageEntry file) => new(
        $"row {row} of {table} labels {file.Path}, and so does an earlier row: give each case one row, or name the column of the series "
        + "with --image-column");

    private static IEnumerable<string> ListFolders(string name)
    {
        for (int end = name.IndexOf('/'); end >= 0; end = name.IndexOf('/', end + 1)) yield return name[..end];
    }

    // Messages count rows, because a cell may be a patient's ID.
    private void ReportAbsent(string table, List<int> rows, bool skipBad, Action<Notice>? notify)
    {
        if (rows is []) return;
        string cases = $"{Plural.Count(rows.Count, "case")} without images in {root}, such as that of row {rows[0]}";
        if (!skipBad) throw new InvalidDataException($"{table} has {cases}: add the images, or pass --skip-bad-rows");
        notify?.Invoke(NoticeCode.BadRows, $"skipped {cases} of {table}");
    }

    private ILookup<T, ImageEntry> IndexImages<T>(Func<int, IEnumerable<T>> listKeys) => images
        .SelectMany((image, at) => listKeys(at).Distinct().Select(key => (Key: key, Image: image)))
        .ToLookup(static one => one.Key, static one => one.Image);
}
