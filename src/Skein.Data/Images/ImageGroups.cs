using Skein.Data.Preprocessing;

namespace Skein.Data.Images;

/// <summary>The groups of this rank's images.</summary>
/// <param name="Training">The training images.</param>
/// <param name="Validation">The validation images.</param>
/// <param name="Test">The test images, or null.</param>
/// <param name="IsDrawn">Whether Skein has chosen the validation images.</param>
internal sealed record GroupedSplits(GroupedSamples Training, GroupedSamples Validation, GroupedSamples? Test, bool IsDrawn);

/// <summary>
/// Says what <c>--group-column</c> means for images: a column of their table, a field of a shard's <c>.json</c> members, or
/// <see cref="Subfolder"/>. Without the option, subfolders are taken as groups only to warn of them.
/// </summary>
internal static class ImageGroups
{
    /// <summary>The name of the folder that an image lies in below its class. Folders of one name form one group in all classes.</summary>
    public const string Subfolder = "subfolder";

    // A few images that stray into a subfolder hardly change a score.
    private const double NotableShare = 0.05;

    /// <summary>Returns the <see cref="ImageEntry.Group"/> of an image file.</summary>
    public static ulong HashSubfolder(string? subfolder, string? column) =>
        column is null or Subfolder ? CellKeys.Hash(subfolder) : CellKeys.Missing;

    /// <summary>Returns the checks and the splitter of a job's groups; null if it declares none.</summary>
    public static DeclaredGroups? Declare(string? column, ReadingGroup ranks, List<Notice> notices) =>
        column is null ? null : new(column, "image", ranks, notices);

    /// <summary>Returns the classes and groups of some images.</summary>
    public static GroupedSamples Collect(string name, IEnumerable<ImageEntry> images, Func<string, int> classOf) => new(
        name, [.. images.Select(image => GroupedSamples.ToLabel(classOf(image.Label!)))], [.. images.Select(static image => image.Group)]);

    /// <summary>Returns the error for folders or shards in which no image has a group.</summary>
    /// <param name="column">The option's value.</param>
    /// <param name="name">The images.</param>
    /// <param name="mayBeInherited">Whether the option may come from the run of <c>--init-from</c>.</param>
    public static InvalidDataException RefuseAbsent(string column, string name, bool mayBeInherited = false)
    {
        string origin = mayBeInherited ? " (without --test-data, the initial model's is the default)" : "";
        return new(
            $"--group-column '{column}'{origin} gives no image of {name} a group: store images as CLASS/GROUP/IMAGE and pass "
            + $"--group-column {Subfolder}, or name a field of the .json members of shards");
    }

    /// <summary>Checks finished splits, and returns their keys; null without declared groups. Collective.</summary>
    /// <exception cref="InvalidDataException">No training image has a declared group.</exception>
    public static SplitKeys? Check(GroupedSplits splits, string? column, ReadingGroup ranks, List<Notice> notices)
    {
        if (Declare(column, ranks, notices) is not { } groups)
        {
            if (splits is { IsDrawn: true, Test: null }) WarnOfSubfolders(splits.Training, splits.Validation, ranks, notices);
            return null;
        }

        if (!splits.IsDrawn) groups.CheckMissing(splits.Training.Groups, splits.Training.Name);
        return groups.CreateSplitKeys(splits.Training, splits.Validation, splits.Test);
    }

    /// <summary>Warns if a random split has cut through the subfolders of classes that have several. Collective.</summary>
    public static void WarnOfSubfolders(GroupedSamples training, GroupedSamples heldOut, ReadingGroup ranks, List<Notice> notices)
    {
        if (ranks.Total(heldOut.Groups.Count(static group => group != CellKeys.Missing)) == 0) return;
        int count = heldOut.Groups.Length;
        ulong[] classes = [.. heldOut.Labels.Concat(training.Labels).Select(static label => (ulong)label)];
        ulong[] folders = [.. heldOut.Groups.Concat(training.Groups).Zip(classes, static (group, label) => group + label)];
        int[] trainedInClass = ByKey.CountFrom(ranks, classes, count);
        int[] trainedInFolder = ByKey.CountFrom(ranks, folders, count);
        long divided = ranks.Total(Enumerable.Range(0, count).Count(IsDivided));
        long all = ranks.Total(count);
        if (divided < NotableShare * all) return;
        notices.Add(NoticeCode.GroupLeakage,
            $"{divided:N0} of {Plural.Count(all, "held-out image")} {Plural.Choose(divided, "shares", "share")} a subfolder with training "
            + "images; if a subfolder is one clip, patient or object, the metrics are too good for a new one: pass "
            + $"--group-column {Subfolder}");

        // A class's only subfolder, such as the one that unpacking an archive adds, is no group.
        bool IsDivided(int at) =>
            heldOut.Groups[at] != CellKeys.Missing && trainedInFolder[at] > 0 && trainedInFolder[at] < trainedInClass[at];
    }
}
