using System.Security.Cryptography;
using Skein.Data.Preprocessing;

namespace Skein.Data.Images;

/// <summary>Splits a streamed set without decoding it, and leaves no identical files on both sides. Collective.</summary>
internal static class StreamedHoldOut
{
    // More would hardly sharpen the metrics, and held-out images are read once more than the others, for the final score.
    private const int MostByDefault = 50_000;

    /// <summary>Returns the index without the training images that are copies of validation or test files.</summary>
    /// <exception cref="InvalidDataException">Every training image is also test data.</exception>
    public static ImageIndex Separate(ImageIndex index, string name, ImageTask task, List<Notice> notices)
    {
        ImageShare validation = index.Validation;
        if (task.TestData is not null) validation = FindCopies(validation, index.Test, index.Access).Others;
        ImageShare training = RemoveCopies(index.Training, index.Test, index.Access, notices)
            ?? throw new InvalidDataException($"every image of {name} is also test data: pass other --test-data");
        if (validation.Count > 0) training = RemoveCopies(training, validation, index.Access, notices) ?? KeepCopies(training, notices);
        notices.Add(NoticeCode.ScoreCaveat,
            $"{name} is streamed, so only identical files are kept on one side of the split; only a sample is searched for near-copies");
        return index with { Training = training, Validation = validation };
    }

    /// <summary>Holds out whole groups, and leaves the copies of their images out of training.</summary>
    /// <exception cref="InvalidDataException">There are fewer than two groups.</exception>
    public static (ImageShare HeldOut, ImageShare Training) DrawGroups(
        ImageIndex index, GroupedSamples samples, ImageTask task, List<Notice> notices)
    {
        ImageShare all = index.Training;
        bool hasTest = index.Test.Count > 0;
        DeclaredGroups groups = ImageGroups.Declare(task.GroupColumn, all.Owners, notices)!;
        RowRole[] roles = groups.Split(samples, new(ChooseShare(all, task, hasTest), task.Seed), isScored: !hasTest);
        (ImageShare heldOut, ImageShare training) = all.Divide(at => roles[at] == RowRole.Validation);
        return (heldOut, RemoveCopies(training, heldOut, index.Access, notices) ?? KeepCopies(training, notices));
    }

    /// <summary>Holds out images by their fingerprints, so that identical files fall on the same side.</summary>
    public static (ImageShare HeldOut, ImageShare Training) Draw(ImageShare all, ImageTask task, bool hasTest, List<Notice> notices)
    {
        double share = ChooseShare(all, task, hasTest);
        (ImageShare heldOut, ImageShare training) = DrawBy(at => all.Local[at].Fingerprint);
        bool isUsable = heldOut.Count > 0 && heldOut.Count < all.Count * (1 + share) / 2;
        if (isUsable) return (heldOut, training);

        (heldOut, training) = DrawBy(at => (ulong)(all.First + at));
        // The share may amount to less than one image.
        if (heldOut.Count == 0) (heldOut, training) = all.Divide(at => all.First + at == 0);
        HashSet<ulong> held = [.. all.Owners.Concat(heldOut.Local.Select(static image => image.Fingerprint).Distinct().ToArray())];
        bool leaks = all.Owners.Total(training.Local.Count(image => held.Contains(image.Fingerprint))) > 0;
        return (heldOut, leaks ? KeepCopies(training, notices) : training);

        (ImageShare HeldOut, ImageShare Training) DrawBy(Func<int, ulong> keyOf)
        {
            // A rare class whose images were all drawn could not be learned.
            string[] localLabels = [.. all.Local.Where((_, at) => !IsDrawn(at)).Select(static image => image.Label!).Distinct()];
            HashSet<string> trained = [.. all.Owners.AllGather(localLabels).SelectMany(static labels => labels)];
            return all.Divide(at => IsDrawn(at) && trained.Contains(all.Local[at].Label!));

            bool IsDrawn(int at) => HoldOut.Draw(keyOf(at), task.Seed) < share;
        }
    }

    private static double ChooseShare(ImageShare all, ImageTask task, bool hasTest)
    {
        double share = HoldOut.Of(task.ValidationSplit, task.Seed, hasTest).Share;
        return task.ValidationSplit is null ? Math.Min(share, (double)MostByDefault / all.Count) : share;
    }

    private static ImageShare KeepCopies(ImageShare training, List<Notice> notices)
    {
        notices.Add(NoticeCode.DuplicateLeakage,
            "held-out images have copies among the training images, and too few images differ to keep them apart, so the score is too "
            + "good: add other images");
        return training;
    }

    /// <summary>Returns the training images that are no copies of held-out ones; null if there are none.</summary>
    private static ImageShare? RemoveCopies(ImageShare training, ImageShare heldOut, ImageAccess access, List<Notice> notices)
    {
        (ImageShare copies, ImageShare others) = FindCopies(training, heldOut, access);
        if (copies.Count == 0) return training;
        if (others.Count == 0) return null;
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
        ulong[] contents = Share(HashContents(matched));
        ulong[] ofSuspects = HashContents(suspects);
        HashSet<IndexedImage> copies = [.. suspects.Where((_, at) => Array.BinarySearch(contents, ofSuspects[at]) >= 0)];
        return images.Divide(at => copies.Contains(images.Local[at]));

        ulong[] Share(IEnumerable<ulong> local)
        {
            ulong[] all = owners.Concat(local.Distinct().ToArray());
            Array.Sort(all);
            return all;
        }

        ulong[] HashContents(IndexedImage[] local)
        {
            var hashes = new ulong[local.Length];
            owners.Together(() => access.ForEach(local.Length, at => hashes[at] = HashContent(local[at])));
            return hashes;
        }
    }

    private static ulong HashContent(IndexedImage image)
    {
        try
        {
            return BitConverter.ToUInt64(SHA256.HashData(image.Read()));
        }
        catch (Exception error) when (ImageEntry.IsDamage(error))
        {
            return image.Fingerprint;
        }
    }
}
