using System.ComponentModel;

namespace Skein.Jobs;

/// <summary>The paths of a party's own data.</summary>
/// <param name="Train">The training data.</param>
/// <param name="Test">The held-out data; null for none.</param>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed record OwnFiles(string Train, string? Test)
{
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

        return Directory.Exists(data) && EntryOf(data, "train") is { } train ? new(train, test ?? EntryOf(data, "test")) : new(data, test);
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
