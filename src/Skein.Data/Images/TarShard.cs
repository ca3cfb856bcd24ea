using System.Formats.Tar;
using System.IO.Compression;
using System.Runtime.CompilerServices;
using System.Text.Json;
using Skein.Core.Files;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;

namespace Skein.Data.Images;

/// <summary>
/// Indexes a WebDataset shard: a tar file in which the members of a sample share a key, as in <c>0001.jpg</c> and <c>0001.cls</c>. Nothing
/// is extracted. Images are later read at their offsets, except that a compressed shard's images are kept in memory, still encoded.
/// </summary>
/// <remarks>A shard that is truncated, or made by concatenating tar files, is refused.</remarks>
internal static class TarShard
{
    /// <summary>The most bytes that the compressed shards of one process may unpack to.</summary>
    public const long MaxUnpackedBytes = 2L << 30;

    /// <summary>The size of a header. Members are padded to a multiple of it.</summary>
    public const int Block = 512;

    private const int MaxLabelBytes = 1 << 20;

    // The usual tools pad an archive to a multiple of 10 KiB.
    private const int CheckedPadding = 32 << 10;

    public static bool IsShard(string path) => path.EndsWith(".tar", StringComparison.OrdinalIgnoreCase) || IsCompressed(path);

    public static bool IsCompressed(string path) =>
        path.EndsWith(".tar.gz", StringComparison.OrdinalIgnoreCase) || path.EndsWith(".tgz", StringComparison.OrdinalIgnoreCase);

    /// <summary>Lists the images of a shard from <see cref="ImageSet.DescribeFile"/>.</summary>
    /// <exception cref="InvalidDataException">The shard is truncated or damaged.</exception>
    public static List<ImageEntry> Read(ImageEntry shard, StrongBox<long> unpacked, string? groupColumn, bool readsScans)
    {
        string path = shard.File;
        Func<Stream> open = shard.Stored?.Open ?? (() => File.OpenRead(path));
        using Stream file = open();
        var found = Walk(
            path, file, unpacked, groupColumn, readsScans, (name, entry) => (Name: name, Read: Reader(open, entry, !IsCompressed(path))));
        return found.ConvertAll(member => new ImageEntry($"{path}/{member.Image.Name}", member.Label, member.Image.Read)
        {
            File = path,
            Stored = shard.Stored,
            Split = shard.Split,
            SplitFolder = shard.SplitFolder,
            Group = member.Group,
            Origin = member.Origin,
        });
    }

    /// <summary>Visits the images of a shard in order, and returns the results with their labels, groups and origins.</summary>
    /// <param name="path">The shard's name.</param>
    /// <param name="file">Its content.</param>
    /// <param name="unpacked">The bytes that compressed shards have unpacked to, to which several threads may add.</param>
    /// <param name="groupColumn">The fields of the <c>.json</c> members that name a group, between commas; or null.</param>
    /// <param name="readsScans">False to follow <see cref="ReleasedImageNames"/>.</param>
    /// <param name="visit">Receives the name and the member of an image, whose content it may read.</param>
    /// <exception cref="InvalidDataException">The shard is truncated or damaged.</exception>
    public static List<(T Image, string? Label, ulong Group, ulong Origin)> Walk<T>(
        string path, Stream file, StrongBox<long> unpacked, string? groupColumn, bool readsScans, Func<string, TarEntry, T> visit)
    {
        List<T> images = [];
        var labels = new ShardLabels();
        ShardLabels? groups = groupColumn is null ? null : new();
        using Stream stream = IsCompressed(path) ? new GZipStream(file, CompressionMode.Decompress) : file;
        string name = "";
        bool hasBareDicom = false;
        try
        {
            using var tar = new TarReader(stream, leaveOpen: true);
            while (tar.GetNextEntry() is { } entry)
            {
                if (!stream.CanSeek && Interlocked.Add(ref unpacked.Value, entry.Length + Block) > MaxUnpackedBytes)
                {
                    throw new InvalidDataException(
                        $"compressed shards may unpack to {MaxUnpackedBytes} bytes in all; use plain .tar files");
                }

                name = entry.Name.StartsWith("./", StringComparison.Ordinal) ? entry.Name[2..] : entry.Name;
                string[] parts = name.Split('/');
                if (entry.EntryType is TarEntryType.Directory || parts.Any(ImageSet.IsHidden)) continue;
                if (ImageSet.IsImage(name))
                {
                    if (!readsScans && ReleasedImageNames.Ignores(name)) continue;
                    images.Add(visit(name, entry));
                    labels.AddImage(name, parts.ElementAtOrDefault(^2));
                    groups?.AddImage(name, folder: null);
                    continue;
                }

                if (ScanNames.MayBeBareDicom(name) && entry.DataStream is { } bare && ScanFormats.HasPreamble(ScanFormats.ReadHead(bare)))
                {
                    hasBareDicom = true;
                    continue;
                }

                (string? label, string? group) = ReadMetadata(name, entry, groupColumn);
                if (label is not null) labels.AddLabel(name, label);
                if (group is not null) groups!.AddLabel(name, group);
            }

            CheckEnd(stream);
            name = "";
            if (hasBareDicom && images is [])
            {
                throw new InvalidDataException("its DICOM members need the extension .dcm: rename them, or unpack the shard");
            }

            IEnumerable<ulong> hashes = groups?.Pair().Select(CellKeys.Hash) ?? Enumerable.Repeat(CellKeys.Missing, images.Count);
            string?[] paired = labels.Pair();
            ulong[] origins = labels.FindOrigins();
            return [.. hashes.Select((group, at) => (images[at], paired[at], group, origins[at]))];
        }
        catch (Exception error) when (error is InvalidDataException or EndOfStreamException or JsonException or FormatException
            or OverflowException or NotSupportedException)
        {
            string reason = error is EndOfStreamException ? "it is truncated, or not a tar file" : error.Message;
            throw new InvalidDataException($"cannot read the shard {path}{(name.Length > 0 ? $" at {name}" : "")}: {reason}", error);
        }
    }

    private static Func<byte[]> Reader(Func<Stream> open, TarEntry entry, bool canSeek)
    {
        if (canSeek || entry.Length > ImageDecoder.MaxBytes) return ImageEntry.Reader(open, entry.DataOffset, entry.Length);
        byte[] content = ContentOf(entry);
        return () => content;
    }

    private static (string? Label, string? Group) ReadMetadata(string name, TarEntry entry, string? groupColumn)
    {
        string extension = Path.GetExtension(name).ToLowerInvariant();
        if (extension is not (".cls" or ".class" or ".label" or ".json")) return default;
        if (entry.Length > MaxLabelBytes) throw new InvalidDataException($"a label may have at most {MaxLabelBytes} bytes");
        string text = EncodedText.ReadAll(ContentOf(entry), name).Trim();
        if (extension != ".json") return (text.Length > 0 ? text : null, null);
        using var json = JsonDocument.Parse(text);
        string?[] cells = Array.ConvertAll(groupColumn?.Split(',') ?? [], field => ReadField(json.RootElement, field));
        string? group = Array.TrueForAll(cells, string.IsNullOrEmpty) ? null : string.Join('\n', cells);
        return (ReadField(json.RootElement, "label"), group);
    }

    private static string? ReadField(JsonElement fields, string name) =>
        fields.ValueKind == JsonValueKind.Object && fields.TryGetProperty(name, out JsonElement value)
            && value.ValueKind is not (JsonValueKind.Null or JsonValueKind.Array or JsonValueKind.Object)
            ? value.ToString()
            : null;

    private static byte[] ContentOf(TarEntry entry)
    {
        var bytes = new byte[entry.Length];
        entry.DataStream?.ReadExactly(bytes);
        return bytes;
    }

    // The reader stops at the first empty block, and takes a file that was cut between two members for a complete one.
    private static void CheckEnd(Stream stream)
    {
        var padding = new byte[CheckedPadding];
        int length = stream.ReadAtLeast(padding, padding.Length, throwOnEndOfStream: false);
        if (padding.AsSpan(0, length).ContainsAnyExcept((byte)0))
        {
            throw new InvalidDataException(
                "data follows the end of the archive, as after joining shards with cat: keep them apart, or join them with tar -A");
        }

        if (stream.CanSeek && !EndsWithZeros(stream)) throw new EndOfStreamException();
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
