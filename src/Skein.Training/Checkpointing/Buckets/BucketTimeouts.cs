namespace Skein.Training.Checkpointing.Buckets;

/// <summary>The time limits of one operation on a bucket.</summary>
/// <param name="Total">The operation fails once failed attempts and the pauses between them have taken this long.</param>
/// <param name="Stall">An attempt is abandoned when it has transferred nothing for this long.</param>
internal sealed record BucketTimeouts(TimeSpan Total, TimeSpan Stall)
{
    private static readonly TimeSpan BriefLimit = TimeSpan.FromSeconds(10);

    /// <summary>Creates limits that leave time for three attempts at a silent server.</summary>
    public BucketTimeouts(TimeSpan total) : this(total, total / 3) { }

    /// <summary>The pause after the first failed attempt. It doubles after each further one.</summary>
    public TimeSpan FirstPause { get; init; } = TimeSpan.FromMilliseconds(200);

    /// <summary>The limits for heartbeats and cleanup, which must not delay a job for long.</summary>
    public BucketTimeouts Brief =>
        this with { Total = Total < BriefLimit ? Total : BriefLimit, Stall = Stall < BriefLimit ? Stall : BriefLimit };
}
