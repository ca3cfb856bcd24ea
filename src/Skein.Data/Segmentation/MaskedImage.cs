using Skein.Data.Images;
using Skein.Data.Segmentation.Layouts;
using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation;

/// <summary>A photo or a volume, with its mask.</summary>
/// <param name="Image">The image.</param>
/// <param name="Masks">One file, or one for each file of a DICOM series; empty if it has no mask.</param>
internal sealed record MaskedImage(ImageEntry Image, ImageEntry[] Masks)
{
    /// <summary>The result of <see cref="MaskScan"/>; the default before that.</summary>
    public MaskedFacts Facts { get; init; }

    /// <summary>Decides how it is turned and sliced.</summary>
    public SliceGrid Grid { get; init; }

    /// <summary>The result of <see cref="ImageTask.ChecksGeometry"/>.</summary>
    public bool ChecksGeometry { get; init; } = true;

    /// <summary>The files that name the classes of its set. All its images share the array.</summary>
    public MaskNames[] Names { get; init; } = [];

    /// <summary>The channels that it must have; null for any.</summary>
    public ScanModalities? Modalities { get; init; }

    public ScannedImage Scanned => new(Image, Pixels: null, Facts.Statistics);

    /// <inheritdoc cref="CaseReader.ReadClasses"/>
    /// <exception cref="InvalidDataException">A file is damaged, or the mask has another size or a value without a class.</exception>
    public byte[] ReadClasses(MaskClasses classes) => CaseReader.Read(this, reader => reader.ReadClasses(classes));
}
