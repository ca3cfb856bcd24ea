using System.Formats.Tar;
using System.IO.Compression;
using System.Text;
using System.Text.Json;

namespace Skein.Data.Images;

/// <summary>
/// Indexes a WebDataset shard: a tar file in which the members of a sample share a key, as in <c>0001.jpg</c> and <c>0001.cls</c>. Nothing
/// is extracted. Images are later read at their offsets, except that a compressed shard's images are kept in memory, still encoded.
/// </summary>
internal static class TarShard
{
    /// <summary>The most bytes that the compressed shards of one set may unpack to.</summary>
    public const long MaxUnpackedBytes = 2L << 30;

    private const int MaxLabelBytes = 1 << 20, Block = 512;

    public static bool IsShard(string path) => path.EndsWith(".tar", StringComparison.OrdinalIgnoreCase) || IsCompressed(path);

    public static List<ImageEntry> Read(string path, Func<Stream> open, ref long unpacked)
    {
        var images = new List<(string Name, Func<byte[]> Read)>();
        var labels = new Dictionary<string, string>();
        using Stream file = open();
        using Stream stream = IsCompressed(path) ? new GZipStream(file, CompressionMode.Decompress) : file;
        string name = "";
        try
        {
            using var tar = new TarReader(stream, leaveOpen: true);
            while (tar.GetNextEntry() is { } entry)
            {
                if (!stream.CanSeek && (unpacked += entry.Length + Block) > MaxUnpackedBytes)
                {
                    throw new InvalidDataException(
                        $"compressed shards may unpack to {MaxUnpackedBytes} bytes in all; use plain .tar files");
                }

                name = entry.Name.StartsWith("./", StringComparison.Ordinal) ? entry.Name[2..] : entry.Name;
                if (entry.EntryType is TarEntryType.Directory || name.Split('/').Any(ImageSet.IsHidden)) continue;
                if (ImageSet.IsImage(name)) images.Add((name, Reader(open, entry, stream.CanSeek)));
                else if (LabelOf(name, entry) is { } label) labels[KeyOf(name)] = label;
            }

            // The reader takes a file that was cut between two members for a complete one.
            if (stream.CanSeek && !EndsWithZeros(file)) throw new EndOfStreamException();
        }
        catch (Exception error) when (error is InvalidDataException or EndOfStreamException or JsonException or FormatException
            or OverflowException or NotSupportedException)
        {
            string reason = error is EndOfStreamException ? "it is truncated, or not a tar file" : error.Message;
            throw new InvalidDataException($"cannot read the shard {path}{(name.Length > 0 ? $" at {name}" : "")}: {reason}", error);
        }

        // An archive of class folders has no label members.
        return images.ConvertAll(image => new ImageEntry(
            $"{path}/{image.Name}",
            labels.Count > 0 ? labels.GetValueOrDefault(KeyOf(image.Name)) : image.Name.Split('/') is [.., var folder, _] ? folder : null,
            image.Read)
        { File = path });
    }

    private static bool IsCompressed(string path) =>
        path.EndsWith(".tar.gz", StringComparison.OrdinalIgnoreCase) || path.EndsWith(".tgz", StringComparison.OrdinalIgnoreCase);

    private static string KeyOf(string name) => name[..name.IndexOf('.', name.LastIndexOf('/') + 1)];

    private static Func<byte[]> Reader(Func<Stream> open, TarEntry entry, bool canSeek)
    {
        if (canSeek || entry.Length > ImageDecoder.MaxBytes) return ImageEntry.Reader(open, entry.DataOffset, entry.Length);
        byte[] content = ContentOf(entry);
        return () => content;
    }

    private static string? LabelOf(string name, TarEntry entry)
    {
        string extension = Path.GetExtension(name).ToLowerInvariant();
        if (extension is not (".cls" or ".class" or ".label" or ".json")) return null;
        if (entry.Length > MaxLabelBytes) throw new InvalidDataException($"a label may have at most {MaxLabelBytes} bytes");
        string text = Encoding.UTF8.GetString(ContentOf(entry)).TrimStart('\uFEFF').Trim();
        if (extension != ".json") return text.Length > 0 ? text : null;
        using var json = JsonDocument.Parse(text);
        return json.RootElement.ValueKind == JsonValueKind.Object && json.RootElement.TryGetProperty("label", out JsonElement label)
            && label.ValueKind is not (JsonValueKind.Null or JsonValueKind.Array or JsonValueKind.Object)
            ? label.ToString()
            : null;
    }

    private static byte[] ContentOf(TarEntry entry)
    {
        var bytes = new byte[entry.Length];
        entry.DataStream?.ReadExactly(bytes);
        return bytes;
    }

    private static bool EndsWithZeros(Stream file)
    {
        if (file.Length < Block) return false;
        Span<byte> last = stackalloc byte[Block];
        file.Position = file.Length - Block;
        file.ReadExactly(last);
        return !last.ContainsAnyExcept((byte)0);
    }
}
