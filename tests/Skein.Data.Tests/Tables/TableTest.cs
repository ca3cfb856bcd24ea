using System.IO.Compression;
using Skein.Data.Tables.Inference;

namespace Skein.Data.Tests;

/// <summary>A temporary folder, and a table's content as one comparable string.</summary>
public abstract class TableTest : IDisposable
{
    protected string Folder { get; } = Directory.CreateTempSubdirectory("skein-tables").FullName;

    public void Dispose()
    {
        Directory.Delete(Folder, recursive: true);
        GC.SuppressFinalize(this);
    }

    protected static string Dump(string path, TableOptions? options = null) => Dump(Table.Open(path, options));

    protected static string Dump(Table table)
    {
        TableProfile profile = TableProfile.Infer(table);
        IEnumerable<string> rows = table.Read([.. profile.Columns.Select(static column => column.ToSpec())]).SelectMany(static batch =>
            Enumerable.Range(0, batch.RowCount).Select(row => string.Join('|', batch.Columns.Select(column => column.Format(row)))));
        return string.Join(" / ", rows.Prepend(string.Join('|', profile.Columns.Select(static c => $"{c.Name}:{c.Type.ToName()}"))));
    }

    protected static void AssertRefused(string path, params string[] parts)
    {
        string message = Assert.Throws<InvalidDataException>(() => Dump(path)).Message;
        Assert.All(parts, part => Assert.Contains(part, message, StringComparison.Ordinal));
    }

    protected static byte[] Compress(ReadOnlySpan<byte> content)
    {
        using var memory = new MemoryStream();
        using (var gzip = new GZipStream(memory, CompressionLevel.Optimal)) gzip.Write(content);
        return memory.ToArray();
    }

    protected string Write(string text, string name = "t.csv") => Write(System.Text.Encoding.UTF8.GetBytes(text), name);

    protected string Write(byte[] bytes, string name = "t.csv")
    {
        string path = Path.GetFullPath(name, Folder);
        Directory.CreateDirectory(Path.GetDirectoryName(path)!);
        File.WriteAllBytes(path, bytes);
        return path;
    }
}
