using System.Buffers.Binary;
using System.Globalization;
using System.Numerics;
using System.Text;

namespace Skein.Data.Images.Volumes;

/// <summary>
/// The elements of a DICOM file, or of one of its frames. Identifiers leave it only as hashes, and its errors quote no text of the file.
/// </summary>
/// <param name="isBigEndian">The byte order of binary numbers.</param>
/// <param name="file">For a frame, the header with the elements that all frames share.</param>
internal sealed class DicomHeader(bool isBigEndian, DicomHeader? file = null)
{
    private readonly Dictionary<DicomTag, byte[]> elements = [];

    public bool IsBigEndian => isBigEndian;

    /// <summary>The headers of the frames of an enhanced file; otherwise empty.</summary>
    public List<DicomHeader> Frames { get; } = [];

    public (int Slices, int Height, int Width) Size => (
        Math.Max(1, (int)(ReadDecimals(DicomTag.NumberOfFrames, 1)?[0] ?? 1)), ReadInteger(DicomTag.Rows), ReadInteger(DicomTag.Columns));

    /// <summary>A hash of the patient's ID, or of the study if the ID was erased; else <see cref="CellKeys.Missing"/>.</summary>
    public ulong Patient => CellKeys.Hash(ReadText(DicomTag.PatientId) is [_, ..] id ? id : ReadText(DicomTag.StudyInstanceUid));

    public ulong Series => CellKeys.Hash(ReadText(DicomTag.SeriesInstanceUid));

    /// <summary>The place of the top left pixel, or null.</summary>
    public Vector3? Position => ReadDecimals(DicomTag.ImagePosition, 3) is { } place ? ToVector(place) : null;

    /// <summary>The directions of the next column, row and slice; axial by default.</summary>
    public Vector3[] Directions
    {
        get
        {
            double[] cosines = ReadDecimals(DicomTag.ImageOrientation, 6) ?? [1, 0, 0, 0, 1, 0];
            Vector3 right = ToVector(cosines);
            Vector3 down = ToVector(cosines.AsSpan(3));
            return [right, down, Vector3.Cross(right, down)];
        }
    }

    /// <summary>Orders parallel slices by their positions.</summary>
    public static T[] Sort<T>(IReadOnlyList<T> slices, Func<T, DicomHeader> headerOf)
    {
        Vector3 normal = headerOf(slices[0]).Directions[2];
        return [.. slices.OrderBy(slice => Vector3.Dot(normal, headerOf(slice).Position ?? Vector3.Zero))];
    }

    /// <summary>Returns whether sorting some slices would interleave several volumes. A clip of one position is in order.</summary>
    public static bool RepeatPositions(IEnumerable<DicomHeader> slices)
    {
        Vector3[] positions = [.. slices.Select(static slice => slice.Position).OfType<Vector3>()];
        int distinct = positions.Distinct().Count();
        return distinct > 1 && distinct < positions.Length;
    }

    public static InvalidDataException SeveralVolumes() => new(
        "its series has several slices at one position, which are echoes, times or copies, and a model reads one volume: give each "
        + "volume its own folder or file");

    public static InvalidDataException Invalid(DicomTag tag) => new($"its DICOM header lacks a valid {tag}");

    public void Set(DicomTag tag, byte[] value) => elements[tag] = value;

    public bool Has(DicomTag tag) => Find(tag) is not null;

    public string ReadText(DicomTag tag) => Encoding.Latin1.GetString(Find(tag) ?? []).Trim(' ', '\0');

    public int ReadInteger(DicomTag tag, int? usual = null)
    {
        if (Find(tag) is not { } bytes) return usual ?? throw Invalid(tag);
        if (bytes.Length != sizeof(ushort)) throw Invalid(tag);
        return isBigEndian ? BinaryPrimitives.ReadUInt16BigEndian(bytes) : BinaryPrimitives.ReadUInt16LittleEndian(bytes);
    }

    /// <summary>Reads numbers that are stored as text; returns null if the element is absent or empty.</summary>
    public double[]? ReadDecimals(DicomTag tag, int count)
    {
        // Some writers use their locale's decimal comma.
        string[] texts = ReadText(tag).Replace(',', '.').Split('\\', StringSplitOptions.RemoveEmptyEntries);
        if (texts is []) return null;
        if (texts.Length != count) throw Invalid(tag);
        return Array.ConvertAll(texts, text =>
            double.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out double value) && double.IsFinite(value)
                ? value
                : throw Invalid(tag));
    }

    private static Vector3 ToVector(ReadOnlySpan<double> values) => new((float)values[0], (float)values[1], (float)values[2]);

    private byte[]? Find(DicomTag tag) => elements.GetValueOrDefault(tag) ?? file?.Find(tag);
}
