using Skein.Data.Tables;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Images.Streamed;

/// <summary>Deals whole shards to the ranks, so that each gets about the same number of bytes.</summary>
internal sealed class ShardListing : ImageListing
{
    private readonly (DataFile File, RowRole? Split)[] shards;

    private ShardListing(string path, ImageEntry[] files)
        : base(path)
    {
        Groups = Array.ConvertAll(files, static file => (file, 1L));
        shards = Array.ConvertAll(files, static file => (file.DescribeFile(), file.Split));
    }

    public override IReadOnlyList<(ImageEntry Example, long Files)> Groups { get; }

    /// <summary>Returns null unless all files are shards.</summary>
    public static ShardListing? Of(string path, IEnumerable<ImageEntry> listed)
    {
        ImageEntry[] files = [.. listed];
        return files.Length > 0 && files.All(static file => TarShard.IsShard(file.File)) ? new(path, files) : null;
    }

    public override bool Reaches(StreamedSize size) => shards.Sum(static shard => shard.File.Length) >= size.ShardBytes;

    public override void Compare(ReadingGroup group) =>
        DataCopies.Check(group, Path, Array.ConvertAll(shards, static shard => shard.File with { Folder = $"{shard.Split}" }));

    public override double MeasureImbalance(RowRole?[] splits, int ranks)
    {
        var bytes = new long[ranks];
        foreach ((DataFile file, int owner) in Assign(splits, ranks)) bytes[owner] += file.Length;
        return (double)bytes.Max() * ranks / Math.Max(1, bytes.Sum());
    }

    public override ImagePart[] Deal(RowRole?[] splits, ReadingGroup owners) =>
        [.. Assign(splits, owners.Size).Where(shard => shard.Owner == owners.Rank).Select(static shard => new ShardPart(shard.File))];

    private IEnumerable<(DataFile File, int Owner)> Assign(RowRole?[] splits, int ranks)
    {
        // Every range of this order draws evenly from all shards, so a rank has many classes even if the shards are sorted by class.
        DataFile[] spread =
        [
            .. shards.Where(shard => splits.Contains(shard.Split)).Index()
                .OrderBy(static shard => (ulong)shard.Index * ImageShares.Spread).Select(static shard => shard.Item.File),
        ];
        long total = spread.Sum(static file => file.Length);
        long before = 0;
        foreach (DataFile file in spread)
        {
            long middle = before + (file.Length / 2);
            yield return (file, (int)((Int128)middle * ranks / (total + 1)));
            before += file.Length;
        }
    }
}
