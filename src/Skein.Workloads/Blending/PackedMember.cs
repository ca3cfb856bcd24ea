using System.Text;
using System.Text.Json;
using Skein.Core.Files;

namespace Skein.Workloads.Blending;

/// <summary>
/// Holds the bytes of a member's tensors in one array. Those of a small member are Base64 strings in a JSON object. Those of a large one
/// follow a line of JSON, each after its name, because Base64 would take a third more and end at 1.6 GB.
/// </summary>
/// <remarks>That line has the format and the version. Every name and tensor follows its length, a 32-bit integer.</remarks>
internal static class PackedMember
{
    private const string Source = "the checkpoint";

    private static readonly StoredFormat Format = new("skein-blend-member", 1);

    public static byte[] Pack(Dictionary<string, byte[]> tensors)
    {
        byte[][] parts = [.. tensors.SelectMany(static one => (byte[][])[Encoding.UTF8.GetBytes(one.Key), one.Value])];
        long bytes = parts.Sum(static part => (long)sizeof(int) + part.Length);
        if (bytes <= ModelSizes.Current.LargestInJson) return JsonSerializer.SerializeToUtf8Bytes(tensors);

        byte[] marker = Format.Marker();
        var packed = new byte[marker.Length + bytes];
        using var writer = new BinaryWriter(new MemoryStream(packed));
        writer.Write(marker);
        foreach (byte[] part in parts)
        {
            writer.Write(part.Length);
            writer.Write(part);
        }

        return packed;
    }

    /// <exception cref="InvalidDataException">The member is damaged, or from a newer version of Skein.</exception>
    public static Dictionary<string, byte[]> Unpack(byte[] packed)
    {
        try
        {
            int markerEnd = Array.IndexOf(packed, (byte)'\n');
            if (markerEnd >= 0) return UnpackLarge(packed, markerEnd + 1);
            return JsonSerializer.Deserialize<Dictionary<string, byte[]>>(packed) ?? [];
        }
        catch (Exception error) when (error is JsonException or EndOfStreamException)
        {
            throw new InvalidDataException($"{Source} is damaged or belongs to another model: a member is incomplete", error);
        }
    }

    private static Dictionary<string, byte[]> UnpackLarge(byte[] packed, int start)
    {
        Format.Check(Source, packed.AsSpan(0, start));
        using var reader = new BinaryReader(new MemoryStream(packed) { Position = start });
        Dictionary<string, byte[]> tensors = [];
        while (reader.BaseStream.Position < packed.Length)
        {
            string name = Encoding.UTF8.GetString(ReadPart());
            tensors[name] = ReadPart();
        }

        return tensors;

        byte[] ReadPart() => BlendState.ReadBytes(reader, reader.ReadInt32());
    }
}
