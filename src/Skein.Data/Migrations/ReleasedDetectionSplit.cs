using Skein.Data.Detection;

namespace Skein.Data.Migrations;

/// <summary>The split of a detector's images up to data rules 5, which leaves the copies of held-out images out of training.</summary>
internal static class ReleasedDetectionSplit
{
    public static (AnnotatedImage[] Training, AnnotatedImage[] Validation) Split(
        SplitSides<AnnotatedImage> images, string name, SplitRequest request)
    {
        AnnotatedImage[] all = RemoveCopies(images.Training, [.. images.Validation, .. images.Test], request.Notices);
        if (all is []) return ([], []);
        SampleKeys keys = PreparedDetection.CollectKeys(name, all);
        request.Groups?.CheckMissing(keys.Groups, name);
        if (images.Validation is not []) return (all, images.Validation);

        var holdOut = HoldOut.Of(request.Share, request.Seed, images.Test.Length > 0);
        if (request.Groups is not { } groups) return Draw(all, keys, holdOut);
        RowRole[] roles = groups.Split(groups.CreateKeys(keys), holdOut, isScored: images.Test is []);
        (AnnotatedImage[] training, AnnotatedImage[] validation) = HoldOut.Divide(all, roles);
        return (RemoveCopies(training, validation, request.Notices), validation);
    }

    private static AnnotatedImage[] RemoveCopies(AnnotatedImage[] training, AnnotatedImage[] heldOut, List<Notice> notices)
    {
        HashSet<long> held = [.. heldOut.Select(static image => image.Scanned!.Hash)];
        ILookup<bool, AnnotatedImage> isCopy = training.ToLookup(image => held.Contains(image.Scanned!.Hash));
        if (isCopy[true].FirstOrDefault() is { Entry.Path: var first })
        {
            notices.Add(NoticeCode.Duplicates,
                $"{Plural.Count(isCopy[true].Count(), "image")}, such as {first}, "
                + $"{Plural.Choose(isCopy[true].Count(), "is", "are")} not trained on: the held-out images include copies");
        }

        return [.. isCopy[false]];
    }

    // The copies and versions of a photo count as one image, and follow each other in the result.
    private static (AnnotatedImage[] Training, AnnotatedImage[] Validation) Draw(AnnotatedImage[] images, SampleKeys keys, HoldOut holdOut)
    {
        int[][] photos =
        [
            .. Enumerable.Range(0, images.Length).GroupBy(at => keys.Contents[at]).GroupBy(copies => FindPhoto(copies.First()))
                .Select(static versions => versions.SelectMany(static copies => copies).ToArray()),
        ];
        (int[][] training, int[][] validation) = holdOut.Stratified(photos, photo => keys.Labels[photo[0]], keys.Labels.Max() + 1);
        return (Flatten(training), Flatten(validation));

        ulong FindPhoto(int at) => keys.Origins![at] == CellKeys.Missing ? keys.Contents[at] : keys.Origins[at];

        AnnotatedImage[] Flatten(int[][] side) => [.. side.SelectMany(static photo => photo).Select(at => images[at])];
    }
}
