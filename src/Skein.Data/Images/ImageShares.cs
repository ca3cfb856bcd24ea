using System.Numerics;
using System.Runtime.ExceptionServices;
using Skein.Data.Images.Cases;
using Skein.Data.Tables;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Images;

/// <summary>Divides the work on listed images among ranks and threads. Every method that takes a group is collective.</summary>
internal static class ImageShares
{
    // 2^64 over the golden ratio. Its multiples spread any run of positions, such as a class, evenly over any number of ranks.
    public const ulong Spread = 0x9E3779B97F4A7C15;

    /// <summary>
    /// Gives each image an owner. Returns the images of all hosts if each has its own, of which a rank can read only those of its host.
    /// </summary>
    /// <exception cref="InvalidDataException">Ranks that should see the same images do not.</exception>
    public static ImageEntry[] Assign(ImageEntry[] listed, string name, ReadingGroup group)
    {
        (int rank, int count) = Compare(listed, name, group);
        if (count == group.Size) return Deal(listed, 0, count);
        Host?[] hosts = group.AllGather(rank > 0 ? null : Host.Describe(count, listed));
        return [.. hosts.SelectMany((host, first) =>
            host is null ? [] : Deal(first == group.Rank - rank ? listed : host.ToEntries(), first, host.Ranks))];
    }

    /// <summary>Returns this rank's consecutive share of the images, in whole chunks, so that batches are those of one process.</summary>
    /// <inheritdoc cref="Assign"/>
    public static ImageEntry[] ShareOf(IReadOnlyList<ImageEntry> listed, int chunk, string name, ReadingGroup group)
    {
        (int rank, int count) = Compare(listed, name, group);
        long chunks = (listed.Count + chunk - 1L) / chunk;
        return [.. listed.Take((int)(chunks * rank / count * chunk)..(int)(chunks * (rank + 1) / count * chunk))];
    }

    /// <summary>Returns the images of a rank's share that are single pictures, and counts the others of all ranks in a notice.</summary>
    public static ImageEntry[] SkipBad(ImageEntry[] share, bool needsLabels, ReadingGroup group, Action<Notice> notify)
    {
        return SkipBad(share, Check, group, notify);

        void Check(ImageEntry image)
        {
            if (needsLabels && image.Label is null) throw image.Unlabeled();
            image.Decode(new(1, 1, 1), stackalloc byte[1]);
        }
    }

    /// <summary>The same, with a check that throws <see cref="InvalidDataException"/> for a bad image.</summary>
    public static ImageEntry[] SkipBad(ImageEntry[] share, Action<ImageEntry> check, ReadingGroup group, Action<Notice> notify)
    {
        var isGood = new bool[share.Length];
        group.Together(() => InParallel(share.Length, at => isGood[at] = Passes(share[at])));
        ImageEntry[] good = [.. share.Where((_, at) => isGood[at])];
        long skipped = group.Total(share.Length - good.Length);
        if (skipped > 0)
        {
            string first = group.AllGather(share.Except(good).FirstOrDefault()?.Path ?? "").First(static path => path != "");
            notify(UnusedFiles.DescribeBad(skipped, first));
        }

        return good;

        bool Passes(ImageEntry image)
        {
            try
            {
                check(image);
                return true;
            }
            catch (InvalidDataException)
            {
                return false;
            }
        }
    }

    /// <summary>Returns a value for each image, which only its owner computes, from its index.</summary>
    public static T[] Map<T>(IReadOnlyList<ImageEntry> images, ReadingGroup group, Func<int, T> compute)
        where T : unmanaged
    {
        int[] own = [.. Enumerable.Range(0, images.Count).Where(at => images[at].Owner == group.Rank)];
        var values = new T[own.Length];
        group.Together(() => InParallel(own.Length, at => values[at] = compute(own[at])));
        T[][] byOwner = group.Gather(values);
        var taken = new int[group.Size];
        return [.. images.Select(image => byOwner[image.Owner][taken[image.Owner]++])];
    }

    /// <summary>Reads a value from each image; null for a bad one, which decoding refuses or counts later.</summary>
    public static T?[] Read<T>(IReadOnlyList<ImageEntry> images, ReadingGroup group, Func<ImageEntry, T?> read)
        where T : unmanaged
    {
        return Array.ConvertAll(Map(images, group, TryRead), static one => one.IsRead ? one.Value : (T?)null);

        (bool IsRead, T Value) TryRead(int at)
        {
            try
            {
                return read(images[at]) is { } value ? (true, value) : default;
            }
            catch (InvalidDataException)
            {
                return default;
            }
        }
    }

    /// <summary>Reads about <paramref name="count"/> evenly spaced images, and leaves out the bad ones.</summary>
    public static List<T> Sample<T>(IReadOnlyList<ImageEntry> images, int count, ReadingGroup group, Func<ImageEntry, T?> read)
        where T : unmanaged =>
        [.. Read([.. images.Where((_, at) => at % Math.Max(1, images.Count / count) == 0)], group, read).OfType<T>()];

    /// <summary>Runs work for each index on all cores, and throws a failure as it is.</summary>
    public static void InParallel(int count, Action<int> work)
    {
        try
        {
            // Without a limit, the loop would take the threads that a group's heartbeats need.
            Parallel.For(0, count, new ParallelOptions { MaxDegreeOfParallelism = Environment.ProcessorCount }, work);
        }
        catch (AggregateException errors)
        {
            ExceptionDispatchInfo.Throw(errors.InnerExceptions[0]);
        }
    }

    // In the order of the classes, so that a folder and shards of the same images are dealt alike.
    private static ImageEntry[] Deal(ImageEntry[] images, int firstRank, int ranks)
    {
        ulong place = 0;
        foreach (ImageEntry image in images.GroupBy(static image => image.Label ?? "")
            .OrderBy(static label => LocalFiles.NaturalKey(label.Key), StringComparer.Ordinal).SelectMany(static label => label))
        {
            image.Place = place += Spread;
            image.Owner = firstRank + (int)Math.BigMul(place, (ulong)ranks, out _);
        }

        return images;
    }

    private static (int Rank, int Count) Compare(IReadOnlyList<ImageEntry> images, string name, ReadingGroup group)
    {
        if (group.Size == 1) return (0, 1);
        return DataCopies.Check(group, name, group.Together(() => images.GroupBy(static image => image.File)
            .Select(static inFile => inFile.First().DescribeFile() with { Folder = $"{inFile.Aggregate(0u, AddLabel)}" }).ToArray()));

        static uint AddLabel(uint sum, ImageEntry image) =>
            $"{image.Label}/{image.Group}/".Aggregate(sum, static (next, letter) => BitOperations.Crc32C(next, letter));
    }

    private sealed record Host(
        int Ranks, string[] Paths, string?[] Labels, ulong[] Groups, ulong[] Origins, string?[] Cases, bool[] AreChosen)
    {
        public static Host Describe(int ranks, ImageEntry[] images) => new(
            ranks,
            Array.ConvertAll(images, static image => image.Path),
            Array.ConvertAll(images, static image => image.Label),
            Array.ConvertAll(images, static image => image.Group),
            Array.ConvertAll(images, static image => image.Origin),
            Array.ConvertAll(images, static image => image.Case),
            Array.ConvertAll(images, static image => image.IsChosen));

        public ImageEntry[] ToEntries() => [.. Paths.Select(ToEntry)];

        private ImageEntry ToEntry(string path, int at) =>
            new(path, Labels[at], Refuse) { Group = Groups[at], Origin = Origins[at], Case = Cases[at], IsChosen = AreChosen[at] };

        private static byte[] Refuse() => throw new InvalidOperationException("the image is on another host");
    }
}
