namespace Skein.Data.Images;

/// <summary>The listing of images up to data rules 5, which ignores every scan that is not named <c>.dcm</c>.</summary>
internal static class ReleasedImageNames
{
    /// <summary>Returns whether those rules ignore a listed file.</summary>
    public static bool Ignores(string name) => ScanNames.IsScan(name) && !name.EndsWith(".dcm", StringComparison.OrdinalIgnoreCase);

    /// <summary>Returns the listed files that some rules read. No release trained on scans alone, so all rules read such a set.</summary>
    public static IEnumerable<string> Filter(IEnumerable<string> names, DataRuleSet? rules)
    {
        if (rules is not { ListsScansAmongImages: false } || names.All(ScanNames.IsScan)) return names;
        return names.Where(static name => name == "" || !Ignores(name));
    }

    /// <summary>Leaves out the DICOM files among pictures if the task's rules skip them as bad images.</summary>
    public static IReadOnlyList<ImageEntry> SkipDicom(IReadOnlyList<ImageEntry> images, ImageTask task, List<Notice> notices)
    {
        if (task.Rules.ListsScansAmongImages || !task.SkipBadImages) return images;
        ImageEntry[] skipped = [.. images.Where(static image => image.IsDicom)];
        if (skipped.Length == 0 || skipped.Length == images.Count) return images;
        notices.Add(NoticeCode.UnusedRows,
            $"skipped {Plural.Count(skipped.Length, "DICOM file")}, such as {skipped[0].Path}, as --data-rules {task.Rules.Version} does");
        return [.. images.Except(skipped)];
    }
}
