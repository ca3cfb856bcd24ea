using System.Security.Cryptography;

namespace Skein.Data.Images.Streamed;

/// <summary>
/// Presents a streamed set to the splitter and the audit without decoding it. Different photos can share a fingerprint, such as those on a
/// white background. That is harmless where it only keeps a few on one side; elsewhere the whole files decide.
/// </summary>
/// <remarks>
/// A fingerprint covers a file's length and last bytes. If many files share one, as uncompressed scans with black borders do, they are read
/// whole before training.
/// </remarks>
/// <param name="name">The path of the training images.</param>
/// <param name="classes">The class of each label.</param>
/// <param name="wholeHashes">The hashes of this rank's files that were read whole.</param>
internal sealed class StreamedKeys(string name, Dictionary<string, int> classes, Dictionary<IndexedImage, ulong> wholeHashes)
{
    // More would hardly sharpen the metrics, and held-out images are read once more than the others, for the final score.
    private const int MaxByDefault = 50_000;

    // A fingerprint of more images than both of these would skew the split.
    private const int MaxAlike = 4;
    private const double LargestAlikeShare = 0.001;

    /// <summary>Reads the files whose fingerprint is frequent, or occurs in several splits or declared groups. Collective.</summary>
    public static StreamedKeys Read(ImageIndex index, string name, Dictionary<string, int> classes, bool hasGroups)
    {
        ReadingGroup owners = index.Training.Owners;
        IndexedImage[][] sides = [index.Training.Local, index.Validation.Local, index.Test.Local];
        IndexedImage[] all = [.. sides.SelectMany(static side => side)];
        int[] everywhere = ByKey.Count(owners, Array.ConvertAll(all, static image => image.Fingerprint), out _);
        int[] inOwnPlace = everywhere;
        if (hasGroups || index.Validation.Count + index.Test.Count > 0)
        {
            ulong[] placed = [.. sides.SelectMany((side, at) => side.Select(image => HashPlace(image, at)))];
            inOwnPlace = ByKey.Count(owners, placed, out _);
        }

        double maxAlike = Math.Max(MaxAlike, LargestAlikeShare * index.Training.Count);
        IndexedImage[] suspects = [.. all.Where((_, at) => everywhere[at] > inOwnPlace[at] || everywhere[at] > maxAlike)];
        ulong[] hashes = HashFiles(suspects, index.Access, owners);
        return new(name, classes, suspects.Zip(hashes).ToDictionary());

        ulong HashPlace(IndexedImage image, int side) => image.Fingerprint + (ulong)side + (hasGroups ? image.Group : 0);
    }

    /// <summary>Returns the index in which the files of <c>--test-data</c> are in no other split, unless they are all there is.</summary>
    public static ImageIndex RemoveTestFiles(ImageIndex index, List<Notice> notices)
    {
        ulong[] tested = HashPlaces(index.Test);
        (ImageShare shared, ImageShare training) = Separate(index.Training);
        index = index with { Validation = Separate(index.Validation).Others };
        if (shared.Count == 0 || training.Count == 0) return index;
        string files = SplitNames.Describe(shared.FindFirstPath(), shared.Count, "image");
        notices.Add(NoticeCode.HeldOutRows, $"{files} is test data, and is not trained on");
        return index with { Training = training };

        (ImageShare Tested, ImageShare Others) Separate(ImageShare images)
        {
            bool[] areTested = SplitAudit.FindCopies(HashPlaces(images), tested, images.Owners);
            return images.Divide(at => areTested[at]);
        }

        static ulong[] HashPlaces(ImageShare images) =>
            Array.ConvertAll(images.Local, static image => CellKeys.Hash(ImageSplits.FullPath(image.Part.FindFile(image))));
    }

    public static double ChooseShare(ImageShare all, bool hasTest, SplitRequest request) =>
        request.Share ?? Math.Min(HoldOut.Of(share: null, request.Seed, hasTest).Share, (double)MaxByDefault / all.Count);

    /// <summary>Returns a hash of all bytes of each of this rank's images. Collective.</summary>
    public static ulong[] HashFiles(IndexedImage[] local, ImageAccess access, ReadingGroup owners)
    {
        var hashes = new ulong[local.Length];
        owners.Together(() => access.ForEach(local.Length, at => hashes[at] = HashContent(local[at])));
        return hashes;
    }

    /// <summary>Returns the keys of this rank's images, under the name of the training images unless another is given.</summary>
    public SampleKeys Collect(ImageShare images, string? splitName = null)
    {
        IndexedImage[] local = images.Local;
        short[] labels = Array.ConvertAll(local, image => SampleKeys.ToLabel(classes[image.Label!]));
        ulong[] contents = Array.ConvertAll(local, image => wholeHashes.GetValueOrDefault(image, image.Fingerprint));
        bool hasViews = Array.Exists(local, static image => image.Origin != CellKeys.Missing);
        return new(splitName ?? name, labels, contents, Array.ConvertAll(local, static image => image.Group))
        {
            Origins = hasViews ? Array.ConvertAll(local, static image => image.Origin) : null,
            HasPartialContents = true,
            Locate = at => local[at].FindPath(),
        };
    }

    /// <summary>Returns the index with its final training and validation images. Collective.</summary>
    /// <exception cref="InvalidDataException">Groups are declared, but there are fewer than two.</exception>
    public ImageIndex Split(ImageIndex index, SplitRequest request)
    {
        bool hasTest = index.Test.Count > 0;
        SampleKeys? given = index.Validation.Count > 0 ? Collect(index.Validation) : null;
        request = request with { Share = ChooseShare(index.Training, hasTest, request) };
        RowRole[] roles = ImageKeys.Assign(Collect(index.Training), given, hasTest, request);
        ImageShare validation = given is null ? index.Training.Select(roles, RowRole.Validation) : index.Validation;
        return index with { Training = index.Training.Select(roles, RowRole.Training), Validation = validation };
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
