using System.Buffers;
using System.Text;
using System.Text.Encodings.Web;
using System.Text.Json;
using Skein.Core.Files;
using Skein.Preprocessing.Csv;
using Skein.Training.Checkpointing;

namespace Skein.Workloads.Recommending;

/// <summary>The file of a model folder that holds a large catalog: a header, and then one JSON string on each line.</summary>
internal static class CatalogFile
{
    public const string Name = "items.jsonl";

    // Every character of the longest cell may be escaped.
    private const int LongestLine = 7 * TextBlocks.MaxRowBytes;

    // An item's indentation, quotes and separator in model.json.
    private const int BytesAroundItem = 10;

    private static readonly StoredFormat Format = new("skein-catalog", 1);

    /// <summary>Returns about the size of some items in a JSON array, without any escapes.</summary>
    public static long CountBytes(IEnumerable<string> items) =>
        items.Sum(static item => (long)Encoding.UTF8.GetByteCount(item) + BytesAroundItem);

    /// <summary>Returns whether a catalog gets this file, instead of a list in <c>model.json</c>.</summary>
    public static bool IsNeeded(string[] items) => CountBytes(items) > ModelSizes.Current.LargestInJson;

    /// <summary>Writes the file, and returns its SHA-256.</summary>
    public static string Write(string folder, string[] items)
    {
        string path = Path.Combine(folder, Name);
        DurableFile.Write(path, file =>
        {
            file.Write(Format.Marker());
            // Writing to the file itself would flush it after every item.
            var line = new ArrayBufferWriter<byte>();
            using var json = new Utf8JsonWriter(line, new() { Encoder = JavaScriptEncoder.UnsafeRelaxedJsonEscaping });
            foreach (string item in items)
            {
                json.WriteStringValue(item);
                json.Flush();
                file.Write(line.WrittenSpan);
                file.WriteByte((byte)'\n');
                line.ResetWrittenCount();
                json.Reset();
            }
        });
        return ModelFiles.Sha256(path);
    }

    /// <summary>Reads the items. Their memory follows the file's content, whatever the description states.</summary>
    /// <param name="folder">The model folder.</param>
    /// <param name="count">The number of items that <c>model.json</c> states.</param>
    /// <param name="sha256">The checksum that it states; null skips that check.</param>
    /// <exception cref="InvalidDataException">The file is missing, damaged, or from a newer version of Skein.</exception>
    public static string[] Read(string folder, int count, string? sha256)
    {
        string path = Path.Combine(folder, Name);
        if (!File.Exists(path)) throw new InvalidDataException($"{folder} is incomplete: {Name} is missing");
        if (sha256 is not null && ModelFiles.Sha256(path) != sha256)
        {
            throw new InvalidDataException(
                $"{path} is damaged or belongs to another model: its checksum differs from 'items_sha256' in "
                + $"{ModelFolder.DescriptionFile}. If you changed the items on purpose, remove that field");
        }

        try
        {
            string[] items = [.. ReadItems(path).Take(count + 1)];
            bool isValid = items.Length == count && RecommenderInput.AreDistinctNames(items);
            return isValid ? items : throw new JsonException($"it does not list {count:N0} distinct items");
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"{path} is damaged: {error.Message}", error);
        }
    }

    private static IEnumerable<string> ReadItems(string path)
    {
        using var reader = new StreamReader(BoundedFile.Open(path));
        IEnumerable<string> all = BoundedFile.ReadLines(reader, path, LongestLine);
        using IEnumerator<string> lines = all.Where(static line => !string.IsNullOrWhiteSpace(line)).GetEnumerator();
        Header? header = lines.MoveNext() ? JsonSerializer.Deserialize<Header>(lines.Current, ModelDescription.Line) : null;
        if (header?.Format != Format.Name) throw new JsonException($"its 'format' is not \"{Format.Name}\"");
        Format.Check(path, header.Version);
        while (lines.MoveNext()) yield return JsonSerializer.Deserialize<string>(lines.Current) ?? "";
    }

    private sealed record Header(string Format, long Version);
}
