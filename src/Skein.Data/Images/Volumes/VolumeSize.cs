namespace Skein.Data.Images.Volumes;

/// <summary>The size of an open scan, from its header. Photos and small DICOM files count as empty, and are not read for it.</summary>
internal readonly record struct VolumeSize(long Voxels, int VoxelBytes)
{
    private const int SmallFileBytes = 1 << 20;

    public long Bytes => Voxels * VoxelBytes;

    /// <exception cref="InvalidDataException">The header is damaged.</exception>
    public static VolumeSize Measure(ImageEntry image)
    {
        if (image.Parts is { } parts) return parts[0].Read(file => MeasureDicom(file, parts.Length));
        bool mayBeLarge = ScanNames.IsNifti(image.Path) || (image.IsDicom && image.DescribeFile().Length > SmallFileBytes);
        if (!mayBeLarge) return default;
        VolumeSize[] channels = Array.ConvertAll(image.Files, static file => file.Read(MeasureFile));
        return channels[0] with { VoxelBytes = channels.Sum(static channel => channel.VoxelBytes) };
    }

    private static VolumeSize MeasureFile(Stream file)
    {
        byte[] head = ScanFormats.ReadHead(file);
        if (!ScanFormats.IsScan(head)) return default;
        if (ScanFormats.IsDicom(head)) return MeasureDicom(file, files: 1);
        NiftiHeader header = NiftiVolume.ReadHeader(file);
        return new((long)header.Lengths[0] * header.Lengths[1] * header.Lengths[2], header.VoxelBytes * header.Modalities);
    }

    private static VolumeSize MeasureDicom(Stream file, long files)
    {
        DicomHeader header = DicomFile.ReadHeader(file);
        (int slices, int height, int width) = header.Size;
        int sampleBytes = header.ReadInteger(DicomTag.BitsAllocated) / 8;
        return new(files * slices * height * width, sampleBytes * header.ReadInteger(DicomTag.SamplesPerPixel, 1));
    }
}
