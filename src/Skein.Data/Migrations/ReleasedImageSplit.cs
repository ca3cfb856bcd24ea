using Skein.Data.Images;

namespace Skein.Data.Migrations;

/// <summary>The split of a classifier's images up to data rules 5, which draws first and moves the copies afterwards.</summary>
internal static class ReleasedImageSplit
{
    public static (ScannedImage[] Training, ScannedImage[] Validation) Split(
        SplitSides<ScannedImage> images, SampleKeys keys, Func<string, int> classOf, SplitRequest request)
    {
        (ScannedImage[] all, ScannedImage[] given, ScannedImage[] test) = images;
        request.Groups?.CheckMissing(keys.Groups, keys.Name);
        (ScannedImage[] training, ScannedImage[] validation) = given is [] ? Draw() : (all, given);
        if (!request.Rules.ChecksImageSplits) return (training, validation);

        // A copy that followed the first one would leave its group.
        bool movesCopies = given is [] && request.GroupColumn is null;
        return Separate(training, validation, test, movesCopies ? all : null, request.Notices);

        (ScannedImage[] Training, ScannedImage[] HeldOut) Draw()
        {
            var holdOut = HoldOut.Of(request.Share, request.Seed, test.Length > 0);
            if (request.Groups is { } groups) return HoldOut.Divide(all, groups.Split(groups.CreateKeys(keys), holdOut, test is []));
            int classes = all.Max(image => classOf(image.Entry.Label!)) + 1;
            return holdOut.Stratified(all, image => classOf(image.Entry.Label!), classes);
        }
    }

    /// <summary>
    /// Leaves no image on both sides. Where the validation images were drawn from <paramref name="drawnFrom"/>, the copies of an image
    /// follow the first one; otherwise they leave the training split.
    /// </summary>
    private static (ScannedImage[] Training, ScannedImage[] Validation) Separate(
        ScannedImage[] training, ScannedImage[] validation, ScannedImage[] test, ScannedImage[]? drawnFrom, List<Notice> notices)
    {
        HashSet<long> tested = [.. test.Select(static image => image.Hash)], trained = [.. training.Select(static image => image.Hash)];
        ScannedImage[] leaked = [.. validation.Concat(test).Where(image => trained.Contains(image.Hash))];
        if (leaked.Length == 0) return (training, validation);

        HashSet<long> held =
            [.. (drawnFrom?.DistinctBy(static image => image.Hash).Intersect(validation) ?? validation).Select(static image => image.Hash)];
        ScannedImage[] kept = [.. (drawnFrom ?? training).Where(image => !held.Contains(image.Hash) && !tested.Contains(image.Hash))];
        ScannedImage[] apart = drawnFrom is null ? validation : [.. drawnFrom.Where(image => held.Contains(image.Hash))];
        string found = $"{Plural.Count(leaked.Length, "held-out image")}, such as {leaked[0].Entry.Path}, "
            + $"{Plural.Choose(leaked.Length, "has", "have")} copies among the training images";
        if (apart.Length > 0 && Labels(kept) == Labels(training))
        {
            notices.Add(NoticeCode.Duplicates,
                $"{found}; the copies {(drawnFrom is null ? "are not trained on" : "are kept on one side of the split")}");
            return (kept, apart);
        }

        return (training, validation);

        static int Labels(ScannedImage[] images) => images.DistinctBy(static image => image.Entry.Label).Count();
    }
}
