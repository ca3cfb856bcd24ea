using Skein.Data.Images.Cases;

namespace Skein.Data.Images.Streamed;

/// <summary>The images of a streamed set, of which each rank indexes its share. Every method is collective.</summary>
/// <param name="Training">The images of the training files.</param>
/// <param name="Validation">Those of the validation files, which may be none.</param>
/// <param name="Test">Those of the test files, which may be none.</param>
/// <param name="Access">How this rank reads them.</param>
internal sealed record ImageIndex(ImageShare Training, ImageShare Validation, ImageShare Test, ImageAccess Access)
{
    // A rank that would do twice its share of the work had better index all local shards, which costs little.
    private const double MaxImbalance = 2;

    // Batch norm's statistics hardly reveal the labels of a batch with so many classes, or with nearly as many as the whole set has.
    private const double EnoughClasses = 8, EnoughShareOfClasses = 0.75;

    /// <summary>Deals the parts and indexes them; returns null if some images may be masks, or their headers are needed.</summary>
    /// <exception cref="InvalidDataException">A shard is truncated or damaged.</exception>
    public static ImageIndex? Build(ListedSplits splits, ImageTask task, List<Notice> notices)
    {
        ReadingGroup group = task.Group;
        if (task.NeedsAllImages || group.Size == 1) return Build(splits, ReadingGroup.Alone, task);
        double imbalance = splits.Training.Listing.MeasureImbalance(splits.Training.Roles, group.Size);
        bool isLocal = ObjectStore.Of(splits.Training.Listing.Path) is null;
        if (imbalance >= MaxImbalance && isLocal)
        {
            notices.Add(NoticeCode.UndividedRows,
                $"every worker indexes all of {splits.Name}, because its shards are too few or too unequal for {group.Size} workers: "
                + "write more shards, of similar size");
            return Build(splits, ReadingGroup.Alone, task);
        }

        ImageIndex? divided = Build(splits, group, task);
        if (divided is not null && task.NormalizesBatches && !MixesClasses(divided.Training))
        {
            notices.Add(NoticeCode.UndividedRows,
                $"the shards of {splits.Name} are sorted by class, and batch norm needs a mix on each worker, so every worker reads from "
                + "all of them: shuffle the images when you write the shards");
            return Build(splits, ReadingGroup.Alone, task);
        }

        if (imbalance >= MaxImbalance)
        {
            notices.Add(NoticeCode.UndividedRows,
                $"workers read whole shards, so one of the {group.Size} has {imbalance:0.#} times its share of {splits.Name}, and the "
                + "others wait for it: write more shards, of similar size");
        }

        return divided;
    }

    /// <summary>Returns the labeled images, without held-out files that have no labels at all.</summary>
    /// <exception cref="InvalidDataException">An image has no label, and bad images are not to be skipped.</exception>
    public ImageIndex KeepLabeled(ListedSplits splits, ImageTask task, List<Notice> notices)
    {
        ImageShare training = RemoveUnlabeled(Training);
        var classes = new HashSet<string>(training.CountLabels().Keys, StringComparer.OrdinalIgnoreCase);
        ImageShare validation = RemoveUnlabeled(RemoveIfForPrediction(Validation, splits.Validation));
        ImageShare test = RemoveUnlabeled(task.TestData is null ? RemoveIfForPrediction(Test, splits.Test) : Test);
        return new(training, validation, test, Access);

        // Competitions ship their test images in a flat folder, or in a single one such as "unknown".
        ImageShare RemoveIfForPrediction(ImageShare images, ListedSplit files)
        {
            Dictionary<string, long> labels = images.CountLabels();
            if (labels.Count > 1 || labels.Keys.Any(classes.Contains)) return images;
            files.Withdraw(ImageSplits.Unlabeled, notices);
            return ImageShare.Of([], images.Owners);
        }

        ImageShare RemoveUnlabeled(ImageShare images)
        {
            (ImageShare unlabeled, ImageShare labeled) = images.Divide(at => images.Local[at].Label is null);
            if (unlabeled.Count == 0) return images;
            string path = unlabeled.FindFirstPath();
            if (!task.SkipBadImages) throw new ImageEntry(path, null).Unlabeled();
            notices.Add(UnusedFiles.DescribeBad(unlabeled.Count, path));
            return labeled;
        }
    }

    private static ImageIndex? Build(ListedSplits splits, ReadingGroup owners, ImageTask task)
    {
        ListedSplit[] listed = [splits.Training, splits.Validation, splits.Test];
        ImagePart[][] parts = owners.Together(() => Array.ConvertAll(listed, split => split.Deal(owners)));
        int sharers = Math.Min(task.Workers.Local, owners.Size);
        var access = ImageAccess.Choose(parts.SelectMany(static ofSplit => ofSplit), sharers, task);
        ImageShare[] shares = Array.ConvertAll(parts, ofSplit => ImageShare.Index(ofSplit, access, task.GroupColumn, owners));
        int suspects = task.Rules.SharesHoldOut
            ? parts.Sum(static ofSplit => ofSplit.Count(static part => part.HasMaskNames))
            : parts[0].Count(static part => part.HasMaskSuffixes);
        bool mayHaveScouts = task.Rules.LeavesOutScouts && splits.Training.Listing is FolderListing;
        if (mayHaveScouts || task.GroupColumn is null or ImageGroups.Patient) suspects += parts[0].Count(static part => part.HasScans);
        bool needsAllNames = owners.Total(suspects) > 0;
        return needsAllNames ? null : new(shares[0], shares[1], shares[2], access);
    }

    private static bool MixesClasses(ImageShare images)
    {
        double ofAll = CountEffectiveClasses([.. images.CountLabels().Values]);
        long[] local = [.. images.CountLocalLabels().Values.Select(static count => (long)count)];
        bool isMixed = local is [] || CountEffectiveClasses(local) >= Math.Min(EnoughClasses, EnoughShareOfClasses * ofAll);
        return !images.Owners.Concat(isMixed).Contains(false);
    }

    // The inverse of the chance that two images have the same class.
    private static double CountEffectiveClasses(long[] counts) =>
        Math.Pow(counts.Sum(), 2) / counts.Sum(static count => (double)count * count);
}
