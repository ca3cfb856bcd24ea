using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Preprocessing;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>Splits and checks a party's images as <c>skein train</c> does. No notice names a file.</summary>
/// <param name="all">The party's images.</param>
/// <param name="groupColumn">The option's value, or null.</param>
internal sealed class SiteImages(PartySamples all, string? groupColumn)
{
    private const string Name = "the data";

    /// <summary>The keys of all images; null without declared groups.</summary>
    public RowKeys? Keys { get; } = ImageGroups.Declare(groupColumn, ReadingGroup.Alone, [])?.CreateKeys(Collect(new(all), Name));

    /// <summary>Holds out whole groups; returns null without declared groups.</summary>
    /// <exception cref="UsageException">There are fewer than two groups.</exception>
    public RowRole[]? SplitGroups(HoldOut holdOut, bool isScored)
    {
        List<Notice> notices = [];
        DeclaredGroups? groups = ImageGroups.Declare(groupColumn, ReadingGroup.Alone, notices);
        RowRole[]? roles = Usage.OfData(() => groups?.Split(Collect(new(all), Name), holdOut, isScored));
        notices.ForEach(NoticeLog.Raise);
        return roles;
    }

    /// <summary>Warns of subfolders, groups and near-copies that cross the split, and returns the keys of the test images.</summary>
    /// <param name="training">The training images.</param>
    /// <param name="test">The scored images: some of the party's, or separate ones.</param>
    /// <returns>Null without declared groups.</returns>
    public RowKeys? Check(Selection training, Selection test)
    {
        List<Notice> notices = [];
        bool isDrawn = test.Samples == all;
        GroupedSamples trained = Collect(isDrawn ? training : new(all), Name);
        GroupedSamples tested = Collect(test, "the test data");
        if (groupColumn is null && isDrawn) ImageGroups.WarnOfSubfolders(trained, tested, ReadingGroup.Alone, notices);
        RowKeys? keys = ImageGroups.Declare(groupColumn, ReadingGroup.Alone, notices)?.CreateTestKeys(tested, trained.Groups, Name);
        var copies = NearCopies.Find(Select(training), Select(test), ReadingGroup.Alone);
        if (copies.AreNotable) notices.Add(copies.Describe(groupColumn, example: ""));
        notices.ForEach(NoticeLog.Raise);
        return keys;
    }

    private static ScannedImage[] Select(Selection images) => Array.ConvertAll(images.Rows, row => images.Samples.Images![row]);

    private static GroupedSamples Collect(Selection images, string name) => new(
        name, Array.ConvertAll(images.Rows, row => GroupedSamples.ToLabel((int)images.Samples.Targets[row])),
        Array.ConvertAll(Select(images), static image => image.Entry.Group));
}
