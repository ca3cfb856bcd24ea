using System.ComponentModel;
using Skein.Data.Preprocessing;

namespace Skein.Jobs;

/// <summary>The paths of a party's own data.</summary>
/// <param name="Train">The training data.</param>
/// <param name="Test">The held-out data; null for none.</param>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed record OwnFiles(string Train, string? Test)
{
    /// <summary>The data and the test data as the user has named them, if <see cref="Train"/> is only an entry of the former.</summary>
    internal (string Data, string? Test)? Named { get; private init; }

    /// <summary>
    /// Finds the data. In a folder with an entry named <c>train</c>, with any extension, that and <c>test</c> are the data.
    /// </summary>
    /// <exception cref="UsageException">The path does not exist, or several entries have the same name.</exception>
    public static OwnFiles Find(string data, string? test)
    {
        ArgumentNullException.ThrowIfNull(data);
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
        if (Named is not var (data, testData)) yield break;
        if (Test is not null && testData is null) yield return SplitNames.NotePurpose(Test, isScored: true);
        foreach (string entry in Directory.GetFileSystemEntries(data).Order(StringComparer.Ordinal))
        {
            bool isUsed = entry == Train || (Test is not null && Path.GetFullPath(entry) == Path.GetFullPath(Test));
            if (isUsed || SplitNames.LastIn(Path.GetFileName(entry)) is null) continue;
            yield return SplitNames.NoteUnused(entry, $"this job reads only {Train}{(Test is null ? "" : $" and {Test}")}");
        }
    }

    private static string? EntryOf(string folder, string name)
    {
        string[] found =
        [
            .. Directory.GetFileSystemEntries(folder)
                .Where(path => Path.GetFileName(path).Split('.')[0].Equals(name, StringComparison.OrdinalIgnoreCase))
                .Order(StringComparer.Ordinal),
        ];
        return found.Length < 2
            ? found.FirstOrDefault()
            : Array.Find(found, path => Path.GetFileName(path) == $"{name}.csv")
                ?? throw new UsageException($"{folder} has both {found[0]} and {found[1]}: pass the files as --data and --test-data");
    }
}
