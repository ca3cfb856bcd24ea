namespace Skein.Data.Images.Streamed;

/// <summary>The properties of a streamed set's training images that decide their order, on any number of ranks.</summary>
/// <param name="BlockImages">The number of consecutive images that are read together.</param>
/// <param name="IsSequential">Whether the blocks are read in their stored order.</param>
internal sealed record StreamLayout(int BlockImages, bool IsSequential)
{
    // An epoch reads 512 blocks side by side, so a window has up to 128 MiB. A small set still gets two windows.
    private const int BlockBytes = 256 << 10, FewestBlocks = 1024;

    // A shard stores about so much beside each image.
    private const int HeaderBytes = 2 << 10;

    // If more classes than this lie one after another, reading in sequence would show each of them in only a part of the epoch.
    private const int MaxSortedClasses = 128;

    /// <summary>The number of images that are shuffled together.</summary>
    public int WindowImages => BlockImages * FewestBlocks / 2;

    /// <summary>Collective.</summary>
    public static StreamLayout Measure(ImageShare images, int classes, bool areShards)
    {
        if (!areShards) return new(1, IsSequential: false);
        long bytes = 0;
        long labelChanges = 0;
        for (int at = 0; at < images.Local.Length; at++)
        {
            IndexedImage image = images.Local[at];
            IndexedImage? before = at > 0 ? images.Local[at - 1] : null;
            bytes += image.Length + HeaderBytes;
            if (before?.Part != image.Part || before.Label != image.Label) labelChanges++;
        }

        long[] totals = [bytes, labelChanges];
        images.Owners.Sum(totals);
        long blockImages = Math.Min(BlockBytes * images.Count / totals[0], images.Count / FewestBlocks);
        bool isSorted = totals[1] < images.Count / 2;
        return new((int)Math.Max(1, blockImages), IsSequential: !isSorted || classes <= MaxSortedClasses);
    }
}
