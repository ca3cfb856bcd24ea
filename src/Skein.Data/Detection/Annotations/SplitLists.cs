namespace Skein.Data.Detection.Annotations;

/// <summary>Reads the splits that a dataset states in files: in lists such as <c>ImageSets/Main/val.txt</c>, or in its YAML file.</summary>
internal static class SplitLists
{
    /// <summary>The folder below <c>ImageSets</c> with the lists for detection.</summary>
    public const string MainTask = "Main";

    // A later split overrides an earlier one, so no held-out image is trained on.
    private static readonly (string Field, RowRole Split)[] Fields =
        [("train", RowRole.Training), ("val", RowRole.Validation), ("test", RowRole.Test)];

    /// <summary>Returns the split of each image that is listed.</summary>
    public static Dictionary<string, RowRole> Read(AnnotatedFolder folder)
    {
        Dictionary<string, RowRole> splits = [];
        string[] lists = [.. folder.With(".txt").Where(file => !folder.HasImageNamedLike(file) && !IsOfAnotherTask(file, MainTask))];
        DatasetConfig? yaml = DatasetConfig.In(folder).FirstOrDefault();
        HashSet<string> stated = [];
        foreach ((string field, RowRole split) in Fields)
        {
            string[] entries = [.. yaml?.Entries(field).Values.AsEnumerable() ?? []];
            IEnumerable<string> images = entries.Length == 0
                ? lists.Where(file => SplitOf(file) == split).SelectMany(file => Listed(file))
                // Small datasets name their training images for validation too.
                : entries.Where(stated.Add).SelectMany(entry => Resolve(entry));
            foreach (string image in images) splits[image] = split;
        }

        return splits;

        IEnumerable<string> Listed(string file) => folder.ReadLines(file).Select(static line => line.Trim())
            .Where(line => line != "" && (folder.HasImageNamedLike(line) || !(line[0] == '#' || folder.Findings.IsMissing(line))))
            .Select(line => folder.FindImage(file, line)).OfType<string>();

        // An entry follows the field 'path' and is often for another machine, so its longest ending that exists here counts.
        IEnumerable<string> Resolve(string entry)
        {
            string[] own = PartsOf(entry), parts = [.. yaml!.Entries("path").Values.SelectMany(PartsOf), .. own];
            for (int skipped = 0; skipped < parts.Length; skipped++)
            {
                string name = $"{AnnotatedFolder.FolderOf(yaml.File)}/{string.Join('/', parts[skipped..])}".TrimStart('/');
                if (lists.Contains(name)) return Listed(name);
                // The ending "images" of ../test/images is not the test split.
                if (skipped == parts.Length - 1 && own.SkipLast(1).Any(static part => SplitNames.Parse(part) is (not null, ""))) break;
                string inside = $"{name}/";
                string[] images = Array.FindAll(folder.Images, one => one == name || one.StartsWith(inside, StringComparison.Ordinal));
                if (images.Length > 0) return images;
            }

            folder.Findings.Note(NoticeCode.UnusedFile, $"found no images for [split] of {folder.PathOf(yaml.File)}", entry);
            return [];
        }
    }

    /// <summary>Returns the lists among some files, in the order in which they apply.</summary>
    /// <param name="files">Relative names.</param>
    /// <param name="task">The folder below <c>ImageSets</c> whose lists count.</param>
    public static (string File, RowRole Split)[] Find(string[] files, string task)
    {
        string[] lists =
            [.. files.Where(file => file.EndsWith(".txt", StringComparison.OrdinalIgnoreCase) && !IsOfAnotherTask(file, task))];
        return [.. from one in Fields from file in lists where FindSplit(file) == one.Split select (file, one.Split)];

        // CVAT lists the images without a subset there.
        RowRole? FindSplit(string file) =>
            file.EndsWith($"{task}/default.txt", StringComparison.Ordinal) ? RowRole.Training : SplitOf(file);
    }

    private static string[] PartsOf(string path) => [.. path.Split('/', '\\').Where(static part => part is not ("" or "." or ".."))];

    private static bool IsOfAnotherTask(string file, string task) =>
        AnnotatedFolder.FolderOf(file).Split('/') is [.., "ImageSets", var other] && other != task;

    // Lists such as cat_train.txt say which images have one class.
    private static RowRole? SplitOf(string file) => AnnotatedFolder.StemOf(file) is var stem && stem == "trainval"
        ? RowRole.Training
        : SplitNames.Parse(stem) is (var split, "") ? split : null;
}
