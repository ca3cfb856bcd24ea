using System.Buffers.Binary;
using System.Text.Json;
using Skein.Data.Tables;

namespace Skein.Data.Storage.Lake;

/// <summary>Locates and reads the deleted rows of a Delta Lake data file. Immutable.</summary>
/// <param name="Id">Tells the vectors of one data file apart.</param>
/// <param name="Offset">The vector's position in its file.</param>
/// <param name="Size">The bytes of its bitmap.</param>
/// <param name="Cardinality">The number of deleted rows.</param>
internal sealed record DeletionVector(string Id, long Offset, int Size, long Cardinality)
{
    private const int Magic = 1681511377, FileVersion = 1, UuidCharacters = 20;
    private const string Z85 = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#";

    /// <summary>The vector's file, absolute or relative to the table; null if the log holds the bitmap.</summary>
    public string? Path { get; private init; }

    /// <summary>The file at <see cref="Path"/>, which must be set before <see cref="Load"/>.</summary>
    public DataFile? File { get; init; }

    private byte[] Inline { get; init; } = [];

    /// <summary>Returns the vector of an <c>add</c> or <c>remove</c> action, or null.</summary>
    public static DeletionVector? Parse(JsonElement action)
    {
        if (action.Find("deletionVector") is not { } fields) return null;
        string storage = fields.RequireText("storageType");
        string text = fields.RequireText("pathOrInlineDv");
        // The first byte of a file is its version.
        long offset = Math.Max(1, fields.Find("offset")?.GetInt64() ?? 0);
        var vector = new DeletionVector(
            $"{storage}{text}@{offset}", offset, fields.Require("sizeInBytes").GetInt32(), fields.Require("cardinality").GetInt64());
        return storage switch
        {
            "i" => vector with { Inline = DecodeZ85(text) },
            "p" => vector with { Path = Uri.UnescapeDataString(text) },
            "u" => vector with { Path = DerivePath(text) },
            _ => throw new InvalidDataException($"a deletion vector has the unknown storage type '{storage}'"),
        };
    }

    /// <summary>Returns the indices of the deleted rows, from 0, and the row groups that have live rows, with their number.</summary>
    /// <exception cref="InvalidDataException">The vector is damaged, or does not fit the data file.</exception>
    public (RoaringBitmap Deleted, TablePart[] Live) Load(string dataFile, IReadOnlyList<TablePart> groups)
    {
        try
        {
            using var reader = new BinaryReader(new MemoryStream(Path is null ? Inline : ReadStored(File!)));
            if (reader.ReadInt32() != Magic) throw new InvalidDataException("its magic number is unknown");
            var deleted = RoaringBitmap.Read(reader);
            return (deleted, Subtract(groups, deleted));
        }
        catch (Exception error) when (error is InvalidDataException or EndOfStreamException)
        {
            string cause = error is EndOfStreamException ? "it is truncated" : error.Message;
            throw new InvalidDataException(
                $"{dataFile} has a damaged deletion vector ({cause}): restore {File?.Name ?? "the table's log"}", error);
        }
    }

    private static string DerivePath(string text)
    {
        var uuid = new Guid(DecodeZ85(text[^UuidCharacters..]), bigEndian: true);
        return $"{text[..^UuidCharacters]}/deletion_vector_{uuid}.bin".TrimStart('/');
    }

    private static byte[] DecodeZ85(string text)
    {
        if (text.Length % 5 != 0 || !text.All(Z85.Contains)) throw new InvalidDataException("a deletion vector is not valid Z85");
        var bytes = new byte[text.Length / 5 * 4];
        for (int word = 0; word < text.Length / 5; word++)
        {
            uint value = 0;
            foreach (char digit in text.AsSpan(5 * word, 5)) value = (value * 85) + (uint)Z85.IndexOf(digit);
            BinaryPrimitives.WriteUInt32BigEndian(bytes.AsSpan(4 * word), value);
        }

        return bytes;
    }

    private static uint ComputeCrc32(byte[] bytes)
    {
        uint sum = uint.MaxValue;
        foreach (byte next in bytes)
        {
            sum ^= next;
            for (int bit = 0; bit < 8; bit++) sum = (sum >> 1) ^ ((sum & 1) * 0xEDB88320);
        }

        return ~sum;
    }

    private byte[] ReadStored(DataFile file)
    {
        if (Size < 0 || Offset > file.Length - Size - (2 * sizeof(uint))) throw new EndOfStreamException();
        using var reader = new BinaryReader(file.Open());
        if (reader.ReadByte() != FileVersion) throw new InvalidDataException("its format version is unknown");
        reader.BaseStream.Position = Offset;
        int size = BinaryPrimitives.ReverseEndianness(reader.ReadInt32());
        if (size != Size) throw new InvalidDataException($"it has {size} bytes, but the log says {Size}");
        byte[] bitmap = reader.ReadBytes(size);
        uint checksum = BinaryPrimitives.ReverseEndianness(reader.ReadUInt32());
        if (checksum != ComputeCrc32(bitmap)) throw new InvalidDataException("its checksum is wrong");
        return bitmap;
    }

    private TablePart[] Subtract(IReadOnlyList<TablePart> groups, RoaringBitmap deleted)
    {
        var counts = new long[groups.Count];
        int group = 0;
        long previous = -1;
        foreach (long index in deleted.Enumerate())
        {
            if (index <= previous) throw new InvalidDataException("its rows are out of order");
            while (group < groups.Count && index >= groups[group].Line - 1 + groups[group].Rows) group++;
            if (group == groups.Count) throw new InvalidDataException($"it deletes row {index + 1}, which the file lacks");
            counts[group]++;
            previous = index;
        }

        if (counts.Sum() != Cardinality) throw new InvalidDataException($"it deletes {counts.Sum()} rows, but the log says {Cardinality}");
        return [.. groups.Select((part, at) => part with { Rows = part.Rows - counts[at] }).Where(static part => part.Rows > 0)];
    }
}
