using Skein.Core.Platform;
using Skein.Data.Tables;

namespace Skein.Data.Storage;

/// <summary>Detects changes to a table's files from their metadata, without reading them.</summary>
internal static class DataVersion
{
    /// <summary>Returns a text that changes when a file of the table is added, removed, replaced or modified.</summary>
    /// <param name="path">As for <see cref="Table.Open(string, TableOptions?)"/>.</param>
    /// <exception cref="FileNotFoundException">The path matches no table file.</exception>
    public static string Of(string path) =>
        string.Join('\n', LocalFiles.Find(path, []).Select(static file => $"{file.Name} {file.Length} {file.Version}"));

    /// <summary>This includes the metadata's change time, since tools such as <c>cp -p</c> restore the modification time.</summary>
    internal static string Of(FileStream file)
    {
        (long whole, long fraction) = SystemFiles.Current.ChangeTime(file.SafeFileHandle);
        return $"{file.Name} {File.GetLastWriteTimeUtc(file.SafeFileHandle).Ticks} {whole}.{fraction}";
    }
}
