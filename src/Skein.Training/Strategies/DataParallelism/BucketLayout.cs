namespace Skein.Training.Strategies.DataParallelism;

/// <summary>The ways to partition a model into the buckets whose gradients are all-reduced together. Run logs store these names.</summary>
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
/// Chooses the <see cref="BucketLayout"/> of data-parallel training. The layout affects the rounding: a ring all-reduce sums in an order
/// that depends on the buckets, and compression works bucket by bucket. So the choice is recorded in the run's log of
/// <see cref="TimedChoices"/>, from which a <em>replay</em> (a bitwise equal rerun, possibly on one host) reads it.
/// </summary>
internal static class BucketLayouts
{
    // The setting's name in the log of TimedChoices.
    private const string Choice = "buckets";

    /// <summary>Returns the layout for this run, which in a replay is the recorded one.</summary>
    /// <param name="group">The data-parallel ranks.</param>
    /// <param name="options">The strategy's options.</param>
    /// <param name="overlaps">Whether buckets are all-reduced during the backward pass.</param>
    /// <param name="choices">The run's log.</param>
    public static BucketLayout Choose(ProcessGroup group, DataParallelOptions options, bool overlaps, TimedChoices choices)
    {
        // Compression keeps the unrefined buckets. Others would change what top-k selects.
        bool mayRefine = options is { RefinesBuckets: true, Compression: null, Overlap: not false };
        BucketLayout unrefined = overlaps ? BucketLayout.SmallFirst : BucketLayout.Plain;
        // The sums in shared memory do not depend on the layout, so nothing is recorded.
        if (group.SharesMemory) return overlaps && mayRefine ? BucketLayout.Refined : unrefined;

        // A replay uses the recorded layout, if there is one.
        if (choices.IsReplaying) return Enum.TryParse(choices.FindFirst(Choice), out BucketLayout recorded) ? recorded : unrefined;

        // Whether communication overlaps may depend on the host's number of cores. The rounding must not, so this refines in either case.
        BucketLayout layout = mayRefine ? BucketLayout.Refined : unrefined;
        if (mayRefine || group.UsesNetwork) choices.Record(step: 0, Choice, $"{layout}");
        return layout;
    }
}
