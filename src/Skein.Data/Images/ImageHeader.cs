using Skein.Data.Images.Volumes;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images;

/// <summary>The size and orientation of a picture or a single slice. It holds no references, so that ranks can exchange it.</summary>
/// <param name="Size">Its size in pixels: upright for a photo, and as stored for DICOM.</param>
/// <param name="Orientation">Its EXIF orientation, from 1 to 8.</param>
/// <param name="Columns">The columns of its standard view.</param>
/// <param name="Rows">The rows of that view.</param>
internal readonly record struct ImageHeader((int Height, int Width) Size, int Orientation, VolumeAxis Columns, VolumeAxis Rows)
{
    /// <inheritdoc cref="ImageDecoder.Measure" path="/exception"/>
    public static ImageHeader Read(ReadOnlySpan<byte> encoded)
    {
        var stored = new ImageHeader(ImageDecoder.Measure(encoded), ImageDecoder.OrientationOf(encoded), Columns: new(0), Rows: new(1));
        return FindDicomView(encoded) is { Axes: var axes } ? stored with { Columns = axes[0], Rows = axes[1] } : stored;
    }

    /// <summary>Returns the view in which a model sees it, given the model's <see cref="ImageShape.TurnsScans"/>.</summary>
    public VoxelOrder ChooseView(bool turnsScans) => new([Size.Width, Size.Height, 1], turnsScans ? [Columns, Rows, new(2)] : null);

    private static unsafe VoxelOrder? FindDicomView(ReadOnlySpan<byte> encoded)
    {
        if (!ScanFormats.IsScan(encoded) || !ScanFormats.IsDicom(encoded)) return null;
        fixed (byte* bytes = encoded)
        {
            using var file = new UnmanagedMemoryStream(bytes, encoded.Length);
            DicomHeader header = DicomFile.ReadHeader(file);
            try
            {
                return DicomVolume.TurnFirstFrame(header);
            }
            catch (InvalidDataException)
            {
                // Decoding reports a damaged orientation if the model needs it.
                return null;
            }
        }
    }
}
