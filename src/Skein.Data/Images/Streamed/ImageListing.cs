using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;
using Skein.Data.Tables;

namespace Skein.Data.Images.Streamed;

/// <summary>The files of a set of shards or of a folder of images, which the ranks divide without opening any.</summary>
internal abstract class ImageListing(string path)
{
    public string Path => path;

    /// <summary>Groups of files that share a split, each with one of them. A shard is a group.</summary>
    public abstract IReadOnlyList<(ImageEntry Example, long Files)> Groups { get; }

    /// <summary>Lists a path; returns null if it has no images, or both shards and image files.</summary>
    /// <exception cref="FileNotFoundException">The path does not exist.</exception>
    public static ImageListing? Open(string path, StreamedSize size, DataRuleSet rules, Action<Notice>? notify = null)
    {
        if (ImageSet.Expand(path).ToArray() is not [var only] || only != path || File.Exists(path) || TarShard.IsShard(path))
        {
            return ShardListing.Of(path, ImageSet.ListFiles(path, rules: rules));
        }

        // A pinned folder stays pinned, however much it has grown.
        bool mayBeLong = ObjectStore.Of(path) is null && !ImageSet.IsPinned(path);
        IEnumerable<string> local = mayBeLong ? LocalFiles.Enumerate(path, ImageSet.IsHidden) : [];
        if (local.Skip(size.MaxPinnedFiles).Any() && !local.Take(size.MaxPinnedFiles).Any(TarShard.IsShard))
        {
            string top = LocalFiles.SplitPattern(path).Root;
            HashSet<string> bare = [.. ScanNames.FindBareDicom(null, top, local)];
            IEnumerable<string> listed = local.Where(name => ImageSet.IsListed(name) || bare.Contains(name));
            IEnumerable<string> others = local.Where(name => !ImageSet.IsListed(name) && !bare.Contains(name));
            UnusedFiles.Note(others.Select(name => LocalFiles.Join(top, name)), UnusedFiles.NoImages, notify);
            new PatternCase(path, remote: null, ImageSet.IsHidden).Note(notify);
            return FolderListing.Of(path, null, top, ReleasedImageNames.Filter(listed, rules));
        }

        (RemoteFiles? remote, string root, string[] names) = ImageSet.List(path, rules, notify);
        return names.Any(TarShard.IsShard)
            ? ShardListing.Of(path, ImageSet.ListFiles(remote, root, names))
            : FolderListing.Of(path, remote, root, names);
    }

    /// <summary>Returns whether the set is large enough to be streamed.</summary>
    public abstract bool Reaches(StreamedSize size);

    /// <summary>Refuses files that differ between ranks. Collective.</summary>
    /// <exception cref="InvalidDataException">They differ.</exception>
    public abstract void Compare(ReadingGroup group);

    /// <summary>Returns the bytes of the rank that would own the most of some splits, in multiples of an even share.</summary>
    public abstract double MeasureImbalance(RowRole?[] splits, int ranks);

    /// <summary>
    /// Returns this rank's parts of some splits. The parts have one order on any number of ranks, and each rank gets a range of it.
    /// </summary>
    public abstract ImagePart[] Deal(RowRole?[] splits, ReadingGroup owners);

    /// <summary>Returns the groups of some splits.</summary>
    public (ImageEntry Example, long Files)[] FindGroups(params RowRole?[] splits) =>
        [.. Groups.Where(group => splits.Contains(group.Example.Split))];
}

/// <summary>The size from which a set is streamed.</summary>
/// <param name="ShardBytes">The size of all shards.</param>
/// <param name="Files">The number of files, if they are images.</param>
/// <param name="Images">The number of training images in either case. Fewer need a stratified split.</param>
internal sealed record StreamedSize(long ShardBytes, int Files, int Images)
{
    /// <summary>
    /// Every rank holds all names of a pinned listing, so a longer one is enumerated whenever it is needed. A resume then finds a change by
    /// the checksum of the images, and refuses it.
    /// </summary>
    public int MaxPinnedFiles { get; init; } = 50_000;
}
