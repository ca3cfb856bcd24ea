using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Tables;
using Skein.Data.Tables.Formats;

namespace Skein.Jobs.Federated.Data;

/// <summary>The paths of a party's own data.</summary>
/// <param name="Train">The training data.</param>
/// <param name="Test">The held-out data; null for none.</param>
internal sealed record OwnFiles(string Train, string? Test)
{
    /// <summary>The data and the test data as the user has named them, if <see cref="Train"/> is only an entry of the former.</summary>
    internal (string Data, string? Test)? Named { get; private init; }

    /// <summary>
    /// Finds the data. In a folder with an entry named <c>train</c>, with any extension, that and <c>test</c> are the data.
    /// </summary>
    /// <exception cref="UsageException">The path does not exist, or several entries have the same name.</exception>
    public static OwnFiles Find(string data, string? test)
    {
        if (!Path.Exists(data) && !data.AsSpan().ContainsAny('*', '?') && !data.Contains("://", StringComparison.Ordinal))
        {
            throw new UsageException($"{data} does not exist: pass a table, or a folder with train.csv and optionally test.csv");
        }

        if (!Directory.Exists(data) || EntryOf(data, "train") is not { } train) return new(data, test);
        return new(train, test ?? EntryOf(data, "test")) { Named = (data, test) };
    }

    /// <summary>Says what becomes of the other splits in the folder from which <see cref="Find"/> has taken these files.</summary>
    internal IEnumerable<Notice> NoteNamedSplits()
    {
        if (Test is not null && Named is { Test: null }) yield return SplitNames.NotePurpose(Test, isScored: true);
        foreach (Notice notice in NoteOtherSplits(Test is null ? [Train] : [Train, Test])) yield return notice;
    }

    /// <summary>Lists the files of a table. Of a folder with a <c>train</c> entry, those are only its three splits.</summary>
    /// <remarks>Each entry is listed by itself, since it may be a lake table.</remarks>
    internal DataFile[] ListTableFiles(List<Notice> notices)
    {
        if (Named is not var (data, testData)) return [.. LocalFiles.Find(Train, notices)];
        List<string> entries = [Train, .. ListEntries(data).Where(IsValidationTable)];
        if (testData is null && Test is not null) entries.Add(Test);
        notices.AddRange(NoteOtherSplits(testData is null ? [.. entries] : [.. entries, testData]));
        return [.. entries.SelectMany(entry => LocalFiles.Find(entry, notices).Select(file => PlaceBelow(entry, file)))];
    }

    private static IEnumerable<string> ListEntries(string folder) => Directory.GetFileSystemEntries(folder).Order(StringComparer.Ordinal);

    private static string StemOf(string entry) => Path.GetFileName(entry).Split('.')[0];

    private static DataFile PlaceBelow(string entry, DataFile file) =>
        Directory.Exists(entry) ? file with { Folder = $"{Path.GetFileName(entry)}/{file.Folder}".TrimEnd('/') } : file;

    // A script eval.py or a folder dev beside train.csv is not a split.
    private bool IsValidationTable(string entry)
    {
        if (SplitNames.Parse(StemOf(entry)) is not (RowRole.Validation, "")) return false;
        if (Directory.Exists(entry)) return Directory.Exists(Train);
        return FileFormats.Likelihood(entry) >= Math.Max(1, FileFormats.Likelihood(Train));
    }

    private IEnumerable<Notice> NoteOtherSplits(string[] used)
    {
        if (Named is not var (data, _)) yield break;
        foreach (string entry in ListEntries(data).ExceptBy(used.Select(Path.GetFullPath), Path.GetFullPath))
        {
            if (SplitNames.LastIn(Path.GetFileName(entry)) is null) continue;
            yield return SplitNames.NoteUnused(entry, $"this job reads only {string.Join(" and ", used)}");
        }
    }

    private static string? EntryOf(string folder, string name)
    {
        string[] found = [.. ListEntries(folder).Where(entry => StemOf(entry).Equals(name, StringComparison.OrdinalIgnoreCase))];
        return found.Length < 2
            ? found.FirstOrDefault()
            : Array.Find(found, path => Path.GetFileName(path) == $"{name}.csv")
                ?? throw new UsageException($"{folder} has both {found[0]} and {found[1]}: pass the files as --data and --test-data");
    }
}
