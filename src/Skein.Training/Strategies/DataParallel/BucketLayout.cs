using Skein.Collectives;

namespace Skein.Training;

/// <summary>The ways to partition a model into gradient buckets. Runs record these names.</summary>
internal enum BucketLayout
{
    /// <summary>As few buckets as their maximum size allows.</summary>
    Plain,

    /// <summary>The first bucket is small, so that it can be sent early.</summary>
    SmallFirst,

    /// <summary>The buckets of <see cref="SmallFirst"/>, cut further by <see cref="BucketPlan.Refine"/>.</summary>
    Refined,
}

/// <summary>
/// Chooses a <see cref="BucketLayout"/>. A ring all-reduce sums in an order that depends on the buckets, and compression works bucket by
/// bucket, so a replay on one host needs the layout of the original run.
/// </summary>
internal static class BucketLayouts
{
    // The setting's name in the log of TimedChoices.
    private const string Choice = "buckets";

    public static BucketLayout Choose(ProcessGroup group, DataParallelOptions options, bool overlaps, TimedChoices choices)
    {
        // Finer buckets would not fit the stream of SaveCompression, and would change what top-k selects.
        bool mayRefine = options is { RefinesBuckets: true, Compression: null, Overlap: not false };
        BucketLayout coarse = overlaps ? BucketLayout.SmallFirst : BucketLayout.Plain;
        // The sums in shared memory do not depend on the layout, so nothing is recorded.
        if (group.SharesMemory) return overlaps && mayRefine ? BucketLayout.Refined : coarse;

        // A replay uses the recorded layout. Runs of earlier releases have none.
        if (choices.IsReplaying) return Enum.TryParse(choices.FindFirst(Choice), out BucketLayout recorded) ? recorded : coarse;

        // Refined even without overlap, so that the bits do not depend on the number of cores.
        BucketLayout layout = mayRefine ? BucketLayout.Refined : coarse;
        if (mayRefine || group.UsesNetwork) choices.Record(step: 0, Choice, $"{layout}");
        return layout;
    }
}
