using System.Numerics;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images.Volumes;

/// <summary>A view of DICOM frames along other axes than the stored ones.</summary>
internal sealed class TurnedVolume(DicomVolume stored, VoxelOrder order) : ImageVolume(order.Size)
{
    private readonly SliceReader<float> read = order.Turn<float>(stored.ReadValues, stored.Channels);

    public DicomVolume Stored => stored;

    public override int Channels => stored.Channels;

    public override ValueScale Scale => stored.Scale;

    public override VoxelOrder Order => order;

    public override VolumeGeometry? Geometry => stored.Geometry?.Turn(order.Axes);

    public override Vector2 Spacing => stored.Spacing == Vector2.Zero ? Vector2.Zero : Geometry!.Spacing;

    public override ScanFlaws Flaws => stored.Flaws & ~ScanFlaws.Unturned;

    public override void ReadValues(int slice, Span<float> values) => read(slice, values[..SliceLength]);
}
