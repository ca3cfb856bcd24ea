using Skein.Data.Preprocessing;

namespace Skein.Data.Images;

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

    /// <summary>Warns if a random split has cut through the subfolders of classes that have several. Collective.</summary>
    public static void WarnOfSubfolders(SampleKeys training, SampleKeys heldOut, SplitRequest request)
    {
        if (request.GroupColumn is not null) return;
        ReadingGroup ranks = request.Ranks;
        if (ranks.Total(heldOut.Groups.Count(static group => group != CellKeys.Missing)) == 0) return;
        int count = heldOut.Groups.Length;
        ulong[] classes = [.. heldOut.Labels.Concat(training.Labels).Select(static label => (ulong)label)];
        ulong[] folders = [.. heldOut.Groups.Concat(training.Groups).Zip(classes, static (group, label) => group + label)];
        int[] trainedInClass = ByKey.CountFrom(ranks, classes, count);
        int[] trainedInFolder = ByKey.CountFrom(ranks, folders, count);
        long divided = ranks.Total(Enumerable.Range(0, count).Count(IsDivided));
        long all = ranks.Total(count);
        if (divided < NotableShare * all) return;
        request.Notices.Add(NoticeCode.GroupLeakage,
            $"{divided:N0} of {Plural.Count(all, "held-out image")} {Plural.Choose(divided, "shares", "share")} a subfolder with training "
            + "images; if a subfolder is one clip, patient or object, the metrics are too good for a new one: pass "
            + $"--group-column {Subfolder}");

        // A class's only subfolder, such as the one that unpacking an archive adds, is no group.
        bool IsDivided(int at) =>
            heldOut.Groups[at] != CellKeys.Missing && trainedInFolder[at] > 0 && trainedInFolder[at] < trainedInClass[at];
    }
}
