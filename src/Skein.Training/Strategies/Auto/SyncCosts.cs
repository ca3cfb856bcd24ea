using Skein.Training.Backends;
using Skein.Training.Compression;
using Skein.Training.Strategies.DataParallelism;

namespace Skein.Training.Strategies.Auto;

/// <summary>
/// The cost model of <see cref="AutoStrategy"/>. From the network's latency and bandwidth, it predicts each <see cref="SyncMethod"/>'s
/// slowdown: the time of a step, divided by the time without any communication. It then chooses the least lossy method that is fast enough.
/// </summary>
/// <param name="Ranks">The number of ranks, 2 or more.</param>
/// <param name="GradientBytes">The size of the trainable parameters, without <see cref="EmbeddingBytes"/>.</param>
/// <param name="Link">The speed of the network.</param>
/// <param name="ComputeSeconds">The time of a step without any communication.</param>
internal sealed record SyncCosts(int Ranks, long GradientBytes, LinkSpeed Link, double ComputeSeconds)
{
    /// <summary>The limit on local steps. Longer intervals gain little, and delay a requested checkpoint or stop.</summary>
    public const int MaxLocalSteps = 64;

    /// <summary>If no method has an acceptable slowdown, a lossier method must be faster by this factor to be chosen.</summary>
    public const double WorthwhileGain = 1.05;

    /// <summary>A method with at most this slowdown is fast enough, so no lossier one is worth its risk.</summary>
    public const double AcceptableSlowdown = 1.1;

    // A stop takes effect after a round, and the save must still fit into the 30 s that schedulers usually grant after SIGTERM.
    private const double MaxRoundSeconds = 10;

    // The backward pass, which can hide transfers, is about this fraction of a step.
    private const double BackwardFraction = 0.6;

    // Uncompressed buckets of at most this size are not reduced around a ring.
    private const int SmallBucketBytes = 64 << 10;

    private static readonly int MaxBucketBytes = new DataParallelOptions().BucketBytes;

    /// <summary>The longest vector that every method can compress.</summary>
    public static long MaxCompressedValues { get; } = VectorLimit.CountMaxValues(SyncMethod.Int8);

    /// <summary>The size of the gradients that are complete only at the end of the backward pass, such as an embedding's.</summary>
    public long LastGradientBytes { get; init; }

    /// <summary>The size of the embedding tables of which a step sends only the used rows. Local SGD sends them in full.</summary>
    public long EmbeddingBytes { get; init; }

    /// <summary>The size of the embedding rows that a step uses. They are sent uncompressed after the backward pass.</summary>
    public long UsedRowBytes { get; init; }

    /// <summary>The bytes of Muon's orthogonalized updates that a rank sends after averaging the gradients. Local SGD sends none.</summary>
    public long ResultBytes { get; init; }

    /// <summary>The small all-reduces in a step's passes, such as those of synchronized batch norm. Local SGD has none.</summary>
    public int PassAllReduces { get; init; }

    /// <summary>The number of the default buckets; null to estimate it from the model's size.</summary>
    public int? DefaultBuckets { get; init; }

    /// <summary>Whether gradients can be compressed, which needs FP32.</summary>
    public bool CanCompress { get; init; } = true;

    /// <summary>The number of trainable parameters; by default, that of float32 gradients.</summary>
    public long Parameters { get; init; } = GradientBytes / sizeof(float);

    /// <summary>Whether the model is small enough for local SGD, which here synchronizes it as one compressed vector.</summary>
    public bool CanStepLocally => Parameters <= MaxCompressedValues;

    /// <summary>Lists the candidate methods from the least lossy to the lossiest, each with the best bucket size for the link.</summary>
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

    /// <summary>Returns the least lossy method whose slowdown is acceptable, or else close to that of the fastest method.</summary>
    /// <param name="maxLocalSteps">The maximum number of local steps.</param>
    /// <param name="slowdown">Returns a method's slowdown; null uses <see cref="PredictSlowdown"/>.</param>
    public SyncMethod Choose(int maxLocalSteps, Func<SyncMethod, double>? slowdown = null)
    {
        slowdown ??= PredictSlowdown;
        SyncMethod[] methods = [.. ListMethods(maxLocalSteps)];
        double goodEnough = Math.Max(AcceptableSlowdown, WorthwhileGain * methods.Min(slowdown));
        return methods.First(method => slowdown(method) <= goodEnough);
    }

    /// <summary>Returns a method's predicted step time, divided by <see cref="ComputeSeconds"/>.</summary>
    public double PredictSlowdown(SyncMethod method)
    {
        if (method.IsLocal) return 1 + (PredictSyncSeconds(method) / ComputeSeconds);
        int buckets = CountBuckets(method);
        // Transfers overlap with the backward pass once the first bucket is ready. The last gradients can be sent only after the pass.
        double hidden = BackwardFraction * ComputeSeconds * (buckets - 1) / buckets;
        double last = PredictTransfer(method, LastGradientBytes, buckets: 1);
        double exposed = Math.Max(last, PredictTransfer(method, GradientBytes, buckets) - hidden);
        return 1 + ((exposed + PredictUsedRows(method) + PredictOtherTraffic(method) + PredictOverhead(method)) / ComputeSeconds);
    }

    /// <summary>Returns the seconds that a method's transfers and codecs would add to the average step, if nothing were hidden.</summary>
    public double PredictSyncSeconds(SyncMethod method)
    {
        double transfer = PredictTransfer(method, CountBytes(method), CountBuckets(method)) + PredictUsedRows(method);
        return (transfer + PredictOtherTraffic(method) + PredictOverhead(method)) / method.LocalSteps;
    }

    private double PredictUsedRows(SyncMethod method) =>
        method.IsLocal || UsedRowBytes == 0 ? 0 : PredictTransfer(SyncMethod.Exact, UsedRowBytes, buckets: 1);

    /// <summary>Returns the seconds for sending Muon's updates, and for the all-reduces in the passes.</summary>
    private double PredictOtherTraffic(SyncMethod method) =>
        method.IsLocal ? 0 : (ResultBytes / Link.BytesPerSecond) + (PassAllReduces * CountTreeHops() * Link.Latency);

    private long CountBytes(SyncMethod method) => method.IsLocal ? GradientBytes + EmbeddingBytes : GradientBytes;

    /// <summary>Returns the fastest way to send compressed gradients: in 1, 2 or 4 buckets.</summary>
    private SyncMethod ChooseBuckets(CompressionSpec compression)
    {
        int[] counts = [1, 2, 4];
        return counts.Select(count => new SyncMethod(compression, BucketBytes: SizeBuckets(count))).MinBy(PredictSlowdown)!;
    }

    // Rounded up to a sixteenth of a MiB, so that --bucket-mib can reproduce the size exactly.
    private int SizeBuckets(int count) =>
        (int)Math.Min(MaxBucketBytes, ((GradientBytes / count / SmallBucketBytes) + 1) * SmallBucketBytes);

    private int CountBuckets(SyncMethod method)
    {
        if (method.IsLocal) return 1;
        if (method.BucketBytes > 0) return (int)(GradientBytes / method.BucketBytes) + 1;
        return DefaultBuckets ?? Math.Max(BucketPlan.EstimateRefinedCount(GradientBytes, Ranks), (int)(GradientBytes / MaxBucketBytes));
    }

    /// <summary>Returns the seconds of an all-reduce: the bytes sent over the bandwidth, plus the latency of each hop.</summary>
    private double PredictTransfer(SyncMethod method, double bytes, int buckets)
    {
        double sent = 2 * bytes * (Ranks - 1) / Ranks;
        int hops;
        if (method.Compression == SyncMethod.Qsgd)
        {
            // With its prefix code, QSGD shrinks typical gradients this much. Each of the two exchanges first sends the lengths.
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
            hops = isLarge ? CollectiveVolume.Steps(CollectiveKind.AllReduce, Ranks) : CountTreeHops();
        }

        // Several buckets are in flight at once, so the latency counts only once for each turn of them.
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
