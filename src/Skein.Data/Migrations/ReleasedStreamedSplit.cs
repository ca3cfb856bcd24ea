using Skein.Data.Images;
using Skein.Data.Images.Streamed;

namespace Skein.Data.Migrations;

/// <summary>The split of a streamed set under data rules 5, which leaves the copies of held-out files out of training.</summary>
internal static class ReleasedStreamedSplit
{
    /// <inheritdoc cref="StreamedKeys.Split"/>
    public static ImageIndex Split(ImageIndex index, StreamedKeys keys, ImageTask task, SplitRequest request)
    {
        ImageShare validation = index.Validation;
        if (task.TestData is not null) validation = FindCopies(validation, index.Test, index.Access).Others;
        ImageShare all = RemoveCopies(index.Training, index.Test, index.Access, request.Notices);
        bool hasTest = index.Test.Count > 0;
        var holdOut = new HoldOut(StreamedKeys.ChooseShare(all, hasTest, request), request.Seed);
        if (validation.Count == 0 && request.Groups is null)
        {
            (ImageShare drawn, ImageShare rest) = Draw(all, holdOut);
            return index with { Training = rest, Validation = drawn };
        }

        SampleKeys samples = keys.Collect(all);
        request.Groups?.CheckMissing(samples.Groups, samples.Name);
        if (validation.Count == 0 && request.Groups is { } groups)
        {
            RowRole[] roles = groups.Split(groups.CreateKeys(samples), holdOut, isScored: !hasTest);
            (validation, all) = all.Divide(at => roles[at] == RowRole.Validation);
        }

        return index with { Training = RemoveCopies(all, validation, index.Access, request.Notices), Validation = validation };
    }

    /// <summary>Holds out images by their fingerprints, so that identical files fall on the same side.</summary>
    private static (ImageShare HeldOut, ImageShare Training) Draw(ImageShare all, HoldOut holdOut)
    {
        double share = holdOut.Share;
        (ImageShare heldOut, ImageShare training) = DrawBy(at => all.Local[at].Fingerprint);
        bool isUsable = heldOut.Count > 0 && heldOut.Count < all.Count * (1 + share) / 2;
        if (isUsable) return (heldOut, training);

        (heldOut, training) = DrawBy(at => (ulong)(all.First + at));
        // The share may amount to less than one image.
        if (heldOut.Count == 0) (heldOut, training) = all.Divide(at => all.First + at == 0);
        return (heldOut, training);

        (ImageShare HeldOut, ImageShare Training) DrawBy(Func<int, ulong> keyOf)
        {
            // A rare class whose images were all drawn could not be learned.
            string[] localLabels = [.. all.Local.Where((_, at) => !IsDrawn(at)).Select(static image => image.Label!).Distinct()];
            HashSet<string> trained = [.. all.Owners.AllGather(localLabels).SelectMany(static labels => labels)];
            return all.Divide(at => IsDrawn(at) && trained.Contains(all.Local[at].Label!));

            bool IsDrawn(int at) => HoldOut.Draw(keyOf(at), holdOut.Seed) < share;
        }
    }

    /// <summary>Returns the training images that are no copies of held-out ones; all if there are none.</summary>
    private static ImageShare RemoveCopies(ImageShare training, ImageShare heldOut, ImageAccess access, List<Notice> notices)
    {
        (ImageShare copies, ImageShare others) = FindCopies(training, heldOut, access);
        if (copies.Count == 0 || others.Count == 0) return training;
        notices.Add(NoticeCode.Duplicates,
            $"{Plural.Count(copies.Count, "training image")}, such as {copies.FindFirstPath()}, "
            + $"{Plural.Choose(copies.Count, "is", "are")} also held out, and not trained on");
        return others;
    }

    // Different photos can share a fingerprint, such as those on a white background, so only the whole files decide.
    private static (ImageShare Copies, ImageShare Others) FindCopies(ImageShare images, ImageShare originals, ImageAccess access)
    {
        ReadingGroup owners = images.Owners;
        ulong[] known = Share(originals.Local.Select(static image => image.Fingerprint));
        IndexedImage[] suspects = Array.FindAll(images.Local, image => Array.BinarySearch(known, image.Fingerprint) >= 0);
        ulong[] suspected = Share(suspects.Select(static image => image.Fingerprint));
        IndexedImage[] matched = Array.FindAll(originals.Local, image => Array.BinarySearch(suspected, image.Fingerprint) >= 0);
        ulong[] contents = Share(StreamedKeys.HashFiles(matched, access, owners));
        ulong[] ofSuspects = StreamedKeys.HashFiles(suspects, access, owners);
        HashSet<IndexedImage> copies = [.. suspects.Where((_, at) => Array.BinarySearch(contents, ofSuspects[at]) >= 0)];
        return images.Divide(at => copies.Contains(images.Local[at]));

        ulong[] Share(IEnumerable<ulong> local)
        {
            ulong[] all = owners.Concat(local.Distinct().ToArray());
            Array.Sort(all);
            return all;
        }
    }
}
