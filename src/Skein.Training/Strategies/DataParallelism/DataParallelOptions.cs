using Skein.Training.Compression;
using Skein.Training.Strategies.DataParallelism;

namespace Skein.Training;

/// <summary>Settings for gradient averaging in <see cref="DataParallel"/>. Immutable; must be the same on every rank.</summary>
public sealed record DataParallelOptions
{
    /// <summary>The maximum size of a gradient bucket in bytes. Default 25 MiB; a larger parameter gets its own bucket.</summary>
    public int BucketBytes { get; init; } = 25 << 20;

    /// <summary>
    /// The size of the first bucket when communication overlaps the backward pass, so that it starts early. Default 1 MiB.
    /// </summary>
    public int FirstBucketBytes { get; init; } = 1 << 20;

    /// <summary>
    /// Whether all-reduces overlap with the backward pass. If null (the default), a <see cref="Trainer"/> overlaps them unless all ranks
    /// are on one host and already occupy all its CPU cores, and a custom training loop does not. If true, a custom loop must run all but
    /// the last backward pass of a step inside <see cref="Strategy.NoSync"/>.
    /// </summary>
    public bool? Overlap { get; init; }

    /// <summary>
    /// Whether uncompressed buckets are cut finer than <see cref="BucketBytes"/>, so that the backward pass hides most of their transfer.
    /// Across hosts, only the used rows of embedding tables of 4 MiB or more are then sent. Default true. Every four buckets add
    /// the latency of one all-reduce, so false is faster on a network whose latency is several milliseconds.
    /// </summary>
    public bool RefinesBuckets { get; init; } = true;

    /// <summary>The gradient compression, which requires Float32 gradients. Null (the default) disables compression.</summary>
    public CompressionOptions? Compression { get; init; }

    /// <summary>Whether <see cref="EmbeddingRows"/> averages the large embedding tables, whatever the buckets and compression.</summary>
    internal bool SendsUsedRows { get; init; }
}
