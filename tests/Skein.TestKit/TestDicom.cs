using System.IO.Compression;
using System.Text;

namespace Skein.TestKit;

/// <summary>Writes DICOM files; by default a signed 16-bit CT slice whose header has a planted name, identifier and date.</summary>
public sealed class TestDicom
{
    public const string Implicit = "1.2.840.10008.1.2", Explicit = Implicit + ".1", Deflated = Explicit + ".99";
    public const string BigEndian = Implicit + ".2", Jpeg = Implicit + ".4.50", BirthDate = "19470329";

    public const uint Modality = 0x0008_0060, PatientId = 0x0010_0020, SeriesId = 0x0020_000E, Position = 0x0020_0032;
    public const uint Orientation = 0x0020_0037, Samples = 0x0028_0002, Photometric = 0x0028_0004, Planar = 0x0028_0006;
    public const uint Frames = 0x0028_0008, Rows = 0x0028_0010, Columns = 0x0028_0011, BitsAllocated = 0x0028_0100;
    public const uint BitsStored = 0x0028_0101, IsSigned = 0x0028_0103, Intercept = 0x0028_1052, Slope = 0x0028_1053;
    public const uint Pixels = 0x7FE0_0010;

    private const uint ItemStart = 0xFFFE_E000, ItemEnd = 0xFFFE_E00D, SequenceEnd = 0xFFFE_E0DD;

    private readonly SortedDictionary<uint, object> elements = [];

    /// <summary>Creates an empty item of a sequence.</summary>
    public TestDicom()
    {
    }

    public TestDicom(int height, int width, params int[] values)
    {
        this[Modality] = "CT";
        this[0x0010_0010] = "planted^name";
        this[PatientId] = "planted-id";
        this[0x0010_0030] = BirthDate;
        this[Photometric] = "MONOCHROME2";
        this[Rows] = height;
        this[Columns] = width;
        this[BitsAllocated] = 16;
        this[IsSigned] = 1;
        this[Pixels] = values;
    }

    /// <summary>A text, a 16-bit number, an array of them, bytes, fragments of bytes, or the items of a sequence.</summary>
    public object this[uint tag] { get => elements[tag]; set => elements[tag] = value; }

    public byte[] Encode(string syntax = Explicit)
    {
        using var file = new MemoryStream();
        file.Write([.. new byte[128], .. "DICM"u8, .. EncodeElement(0x0002_0010, syntax, Explicit)]);
        using (Stream body = syntax == Deflated ? new DeflateStream(file, CompressionLevel.Fastest) : file) body.Write(EncodeBare(syntax));
        return file.ToArray();
    }

    /// <summary>Returns the elements without a preamble.</summary>
    public byte[] EncodeBare(string syntax) => [.. elements.SelectMany(element => EncodeElement(element.Key, element.Value, syntax))];

    private static byte[] EncodeElement(uint tag, object value, string syntax)
    {
        (string type, byte[] content) = value switch
        {
            string text => ("LO", Encoding.ASCII.GetBytes(text.Length % 2 == 0 ? text : text + " ")),
            int number => ("US", Number(number, 2)),
            int[] numbers => ("OW", [.. numbers.SelectMany(number => Number(number, 2))]),
            byte[][] fragments => ("OB", [.. fragments.Prepend([]).SelectMany(one => Start(ItemStart, one.Length).Concat(one))]),
            TestDicom[] items => ("SQ", [.. items.SelectMany(EncodeItem)]),
            _ => ("OB", (byte[])value),
        };
        int length = value is IEnumerable<object> ? -1 : content.Length;
        if (length < 0) content = [.. content, .. Start(SequenceEnd, 0)];
        if (syntax == Implicit) return [.. Start(tag, length), .. content];
        byte[] size = type is "LO" or "US" ? Number(length, 2) : [0, 0, .. Number(length, 4)];
        return [.. Start(tag, 0)[..4], .. Encoding.ASCII.GetBytes(type), .. size, .. content];

        byte[] EncodeItem(TestDicom item) => [.. Start(ItemStart, -1), .. item.EncodeBare(syntax), .. Start(ItemEnd, 0)];

        byte[] Start(uint of, int bytes) => [.. Number(of >> 16, 2), .. Number(of, 2), .. Number(bytes, 4)];

        byte[] Number(long number, int bytes)
        {
            byte[] encoded = BitConverter.GetBytes(number)[..bytes];
            if (syntax == BigEndian) Array.Reverse(encoded);
            return encoded;
        }
    }
}
