using Skein.Training.Compression;

namespace Skein.Training;

/// <summary>
/// Predicts the time that each <see cref="SyncMethod"/> adds to a step, with a latency and bandwidth model, and lists the methods from the
/// most faithful to the least.
/// </summary>
/// <param name="Ranks">The number of ranks, 2 or more.</param>
/// <param name="GradientBytes">The size of the trained parameters, without <see cref="EmbeddingBytes"/>.</param>
/// <param name="Link">The network.</param>
/// <param name="ComputeSeconds">The time of a step without any communication: the floor.</param>
internal sealed record SyncCosts(int Ranks, long GradientBytes, LinkSpeed Link, double ComputeSeconds)
{
    /// <summary>The most local steps. Longer intervals gain little, and delay a requested checkpoint or stop.</summary>
    public const int MaxLocalSteps = 64;

    /// <summary>Where no method is near the floor, a lossier one must be this much faster than a more faithful one.</summary>
    public const double WorthwhileGain = 1.05;

    /// <summary>A method within this factor of the floor is fast enough, so no lossier one is worth its risk.</summary>
    public const double AcceptableSlowdown = 1.1;

    // A stop takes effect after a round, and the save must still fit into the 30 s that schedulers usually grant after SIGTERM.
    private const double MaxRoundSeconds = 10;

    // The backward pass, which can hide transfers, is about this share of a step.
    private const double BackwardFraction = 0.6;

    // Uncompressed buckets of at most this size are not reduced around a ring.
    private const int SmallBucketBytes = 64 << 10;

    private static readonly int MaxBucketBytes = new DataParallelOptions().BucketBytes;

    /// <summary>The longest vector that every method can compress.</summary>
    public static long MaxCompressedValues { get; } = VectorLimit.CountMaxValues(SyncMethod.Int8);

    /// <summary>The size of the gradients that are complete only at the end of the backward pass, such as an embedding's.</summary>
    public long LastGradientBytes { get; init; }

    /// <summary>The size of the tables of which a step sends only a few rows. Local steps send them whole.</summary>
    public long EmbeddingBytes { get; init; }

    /// <summary>The size of those rows, which are sent uncompressed after the backward pass.</summary>
    public long UsedRowBytes { get; init; }

    /// <summary>The bytes of Muon's results that a rank sends after each exchange of gradients. Local steps send none.</summary>
    public long ResultBytes { get; init; }

    /// <summary>The number of the default buckets; null to estimate it from the model's size.</summary>
    public int? DefaultBuckets { get; init; }

    /// <summary>Whether gradients can be compressed, which needs FP32.</summary>
    public bool CanCompress { get; init; } = true;

    /// <summary>The number of trainable parameters; by default, that of float32 gradients.</summary>
    public long Parameters { get; init; } = GradientBytes / sizeof(float);

    /// <summary>Whether the model fits into the one fragment that local steps have.</summary>
    public bool CanStepLocally => Parameters <= MaxCompressedValues;

    /// <summary>Lists the methods with at most <paramref name="maxLocalSteps"/>, each with the buckets that suit the link.</summary>
    public IEnumerable<SyncMethod> ListMethods(int maxLocalSteps)
    {
        yield return ChooseExact();
        if (CanCompress)
        {
            yield return ChooseBuckets(SyncMethod.Int8);
            yield return ChooseBuckets(SyncMethod.Qsgd);
        }

        if (!CanStepLocally) yield break;

        // With error feedback, int8 costs no quality, and it shortens the interval that the link needs.
        double max = Math.Min(maxLocalSteps, MaxRoundSeconds / ComputeSeconds);
        for (int steps = 2; steps <= max; steps *= 2) yield return new(SyncMethod.Int8, steps);
    }

    /// <summary>Returns exact data parallelism, with few buckets if the latency of more would outweigh their overlap.</summary>
    public SyncMethod ChooseExact()
    {
        SyncMethod coarse = SyncMethod.Exact with { BucketBytes = MaxBucketBytes };
        return WorthwhileGain * PredictSlowdown(coarse) < PredictSlowdown(SyncMethod.Exact) ? coarse : SyncMethod.Exact;
    }

    /// <summary>Returns the most faithful method that is near the floor, or else nearly the fastest one.</summary>
    /// <param name="maxLocalSteps">The longest interval that is allowed.</param>
    /// <param name="slowdown">Gives a method's step time over the floor; null predicts it.</param>
    public SyncMethod Choose(int maxLocalSteps, Func<SyncMethod, double>? slowdown = null)
    {
        slowdown ??= PredictSlowdown;
        SyncMethod[] methods = [.. ListMethods(maxLocalSteps)];
        double goodEnough = Math.Max(AcceptableSlowdown, WorthwhileGain * methods.Min(slowdown));
        return methods.First(method => slowdown(method) <= goodEnough);
    }

    /// <summary>Returns a method's predicted step time, divided by the floor.</summary>
    public double PredictSlowdown(SyncMethod method)
    {
        if (method.IsLocal) return 1 + (PredictSyncSeconds(method) / ComputeSeconds);
        int buckets = CountBuckets(method);
        // The first bucket starts the transfer, and the last one cannot start before the pass has ended.
        double hidden = BackwardFraction * ComputeSeconds * (buckets - 1) / buckets;
        double last = PredictTransfer(method, LastGradientBytes, buckets: 1);
        double exposed = Math.Max(last, PredictTransfer(method, GradientBytes, buckets) - hidden);
        return 1 + ((exposed + PredictUsedRows(method) + PredictResults(method) + PredictOverhead(method)) / ComputeSeconds);
    }

    /// <summary>Returns the seconds that a method's transfers and codecs would add to the average step, if nothing were hidden.</summary>
    public double PredictSyncSeconds(SyncMethod method)
    {
        double transfer = PredictTransfer(method, CountBytes(method), CountBuckets(method)) + PredictUsedRows(method);
        return (transfer + PredictResults(method) + PredictOverhead(method)) / method.LocalSteps;
    }

    private double PredictUsedRows(SyncMethod method) =>
        method.IsLocal || UsedRowBytes == 0 ? 0 : PredictTransfer(SyncMethod.Exact, UsedRowBytes, buckets: 1);

    private double PredictResults(SyncMethod method) => method.IsLocal ? 0 : ResultBytes / Link.BytesPerSecond;

    private long CountBytes(SyncMethod method) => method.IsLocal ? GradientBytes + EmbeddingBytes : GradientBytes;

    private SyncMethod ChooseBuckets(CompressionSpec compression)
    {
        int[] counts = [1, 2, 4];
        return counts.Select(count => new SyncMethod(compression, BucketBytes: SizeBuckets(count))).MinBy(PredictSlowdown)!;
    }

    // Rounded up to a sixteenth of a MiB, which --bucket-mib can repeat exactly.
    private int SizeBuckets(int count) => (int)Math.Min(MaxBucketBytes, ((GradientBytes / count / SmallBucketBytes) + 1) * SmallBucketBytes);

    private int CountBuckets(SyncMethod method)
    {
        if (method.IsLocal) return 1;
        if (method.BucketBytes > 0) return (int)(GradientBytes / method.BucketBytes) + 1;
        return DefaultBuckets ?? Math.Max(BucketPlan.EstimateRefinedCount(GradientBytes, Ranks), (int)(GradientBytes / MaxBucketBytes));
    }

    private double PredictTransfer(SyncMethod method, double bytes, int buckets)
    {
        double sent = 2 * bytes * (Ranks - 1) / Ranks;
        int hops;
        if (method.Compression == SyncMethod.Qsgd)
        {
            // A prefix code makes typical gradients this much shorter, and each of the two passes first sends the lengths.
            sent /= 12;
            hops = 4;
        }
        else if (method.Compression == SyncMethod.Int8)
        {
            sent /= 4;
            hops = 2;
        }
        else
        {
            bool isLarge = bytes / buckets > SmallBucketBytes;
            hops = isLarge ? Planning.CollectiveVolume.Steps(Planning.CollectiveKind.AllReduce, Ranks) : CountTreeHops();
        }

        return (sent / Link.BytesPerSecond) + (BucketLanes.CountTurns(buckets) * hops * Link.Latency);
    }

    // The codecs' time on a current core, and the all-reduce of the loss and flags, which cannot travel with compressed values.
    private double PredictOverhead(SyncMethod method)
    {
        if (!method.IsCompressed) return 0;
        double secondsPerByte = method.Compression == SyncMethod.Qsgd ? 1.5e-9 : 0.5e-9;
        return (secondsPerByte * CountBytes(method)) + (CountTreeHops() * Link.Latency);
    }

    private int CountTreeHops() => (int)Math.Ceiling(Math.Log2(Ranks));
}
