using Skein.Data.Images;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Migrations;

/// <summary>
/// Under data rules 6, DICOM with RLE, lossless JPEG or JPEG 2000 was a bad image, although its header was read. A run that skipped it
/// must skip it again to resume.
/// </summary>
internal static class ReleasedCodecSkipping
{
    public static bool Applies(ImageTask task) =>
        task is { SkipBadImages: true, Rules: { ListsScansAmongImages: true, DecodesCompressedDicom: false } };

    public static void Mark(IEnumerable<ImageEntry> images, ImageTask task)
    {
        if (!Applies(task)) return;
        foreach (ImageEntry image in images) image.RefusesNewCodecs = true;
    }

    /// <exception cref="InvalidDataException">The image is marked, and needs one of those codecs.</exception>
    public static void Refuse(ImageEntry image)
    {
        if (!image.RefusesNewCodecs || !image.IsDicom) return;
        if (!Array.Exists(image.Parts ?? [image], static file => file.Read(NeedsNewCodec))) return;
        throw image.Undecodable(new InvalidDataException("this run began without its compression, which a new run decodes"));
    }

    private static bool NeedsNewCodec(Stream file) => ScanFormats.IsDicom(ScanFormats.ReadHead(file))
        && DicomFile.ReadSyntax(file) is "1.2.840.10008.1.2.5" or "1.2.840.10008.1.2.4.57" or "1.2.840.10008.1.2.4.70"
            or "1.2.840.10008.1.2.4.90" or "1.2.840.10008.1.2.4.91";
}
