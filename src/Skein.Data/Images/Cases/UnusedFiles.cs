namespace Skein.Data.Images.Cases;

/// <summary>Counts the files of a folder that belong to no case, with the reason.</summary>
internal static class UnusedFiles
{
    public const string NoImages = "not read as images";

    /// <summary>Returns the note about the images that <c>--skip-bad-rows</c> has skipped.</summary>
    public static Notice DescribeBad(long count, string example) =>
        new(NoticeCode.BadRows, $"skipped {Plural.Count(count, "bad image")}, such as {example}");

    /// <summary>Raises one note for all paths, or none if there are none. Their order does not matter.</summary>
    public static void Note(IEnumerable<string> paths, string reason, Action<Notice>? notify)
    {
        if (notify is null) return;
        long count = 0;
        string? first = null;
        foreach (string path in paths)
        {
            count++;
            if (first is null || string.CompareOrdinal(path, first) < 0) first = path;
        }

        if (count > 0) notify.Invoke(NoticeCode.UnusedFile, $"left out {Plural.Count(count, "file")} ({reason}), such as {first}");
    }

    /// <summary>The same for all files of some images.</summary>
    public static void Note(IEnumerable<ImageEntry> images, string reason, Action<Notice>? notify) =>
        Note(images.SelectMany(static image => image.Files).Select(static file => file.Path), reason, notify);
}
