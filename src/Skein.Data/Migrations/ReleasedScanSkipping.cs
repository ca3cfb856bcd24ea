using Skein.Data.Detection;
using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Migrations;

/// <summary>Up to data rules 5, a listed scan is a bad image. A run that skipped it must skip it again to resume.</summary>
internal static class ReleasedScanSkipping
{
    /// <summary>Makes the scans among some images unreadable, if the task skips them. They stay listed, as samples count them.</summary>
    public static void Mark(IReadOnlyList<ImageEntry> images, ImageTask task)
    {
        ReleasedCodecSkipping.Mark(images, task);
        if (!Applies(images, task)) return;
        foreach (ImageEntry image in images) image.RefusesScan = true;
    }

    /// <summary>Returns a detector's images without the scans, if the task skips them.</summary>
    public static AnnotatedImage[] Remove(AnnotatedImage[] images, ImageTask task, List<Notice> notices)
    {
        ReleasedCodecSkipping.Mark(images.Select(static image => image.Entry), task);
        AnnotatedImage[] scans = Array.FindAll(images, static image => image.Entry.IsDicom);
        if (scans is [] || !Applies(images.Select(static image => image.Entry), task)) return images;
        notices.Add(UnusedFiles.DescribeBad(scans.Length, scans[0].Entry.Path));
        return Array.FindAll(images, static image => !image.Entry.IsDicom);
    }

    /// <exception cref="InvalidDataException">The bytes are a scan.</exception>
    public static void Refuse(ReadOnlySpan<byte> encoded)
    {
        if (ScanFormats.IsScan(encoded)) throw new InvalidDataException("it is a scan, which only a new run reads");
    }

    // No release trained on scans alone, so all rules read such a set.
    private static bool Applies(IEnumerable<ImageEntry> images, ImageTask task) =>
        task is { Rules.ListsScansAmongImages: false, SkipBadImages: true } && !images.All(static image => ScanNames.IsScan(image.Path));
}
