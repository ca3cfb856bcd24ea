using Skein.Training.Compression;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>Assigns a model's parameters to gradient buckets, as PyTorch's DDP does with <c>bucket_cap_mb</c>.</summary>
internal static class BucketPlan
{
    // A ring all-reduce pays the latency twice for each rank, so a separate bucket pays off only from this many bytes per rank.
    private const int MinBytesPerRank = 32 << 10;

    // The link is idle until the first bucket is complete, so no bucket should hold much more than an eighth of the model.
    private const int TargetBucketCount = 8;

    /// <summary>
    /// Returns the buckets of a model's trainable parameters in reverse order, which is roughly the order in which the backward pass
    /// completes them. A bucket has one dtype, device and compression method, and does not exceed the bucket size.
    /// </summary>
    /// <param name="model">The model.</param>
    /// <param name="options">The bucket sizes and the compression rules.</param>
    /// <param name="smallFirst">Whether the first bucket is small, so that it can be sent early.</param>
    /// <param name="isExcluded">Selects the parameters that are averaged outside the buckets; null for none.</param>
    public static IReadOnlyList<IReadOnlyList<NamedParameter>> Of(
        nn.Module model, DataParallelOptions options, bool smallFirst, Predicate<Tensor>? isExcluded = null)
    {
        var plan = new List<IReadOnlyList<NamedParameter>>();
        // For each kind of parameter, the bucket that is being filled.
        var open = new Dictionary<(ScalarType, string, CompressionSpec?), (List<NamedParameter> Members, long Bytes)>();
        foreach (NamedParameter entry in ModelParameters.Of(model).Reverse().Where(static entry => entry.Parameter.requires_grad))
        {
            if (isExcluded?.Invoke(entry.Parameter) == true) continue;
            (ScalarType, string, CompressionSpec?) kind =
                (entry.Parameter.dtype, entry.Parameter.device.ToString(), options.Compression?.Rules.Of(entry.Name));
            int limit = smallFirst && plan.Count == 0 ? Math.Min(options.FirstBucketBytes, options.BucketBytes) : options.BucketBytes;
            (List<NamedParameter> members, long bytes) = open.GetValueOrDefault(kind, ([], 0));
            if (members.Count > 0 && bytes + entry.Bytes > limit)
            {
                plan.Add(members);
                (members, bytes) = ([], 0);
            }

            members.Add(entry);
            open[kind] = (members, bytes + entry.Bytes);
        }

        // The bucket that holds the first parameter completes last, so it goes last.
        plan.AddRange(open.Values.Select(static bucket => (IReadOnlyList<NamedParameter>)bucket.Members).Reverse());
        return plan;
    }

    /// <summary>
    /// Cuts buckets further, between layers, so that the link is busy from the start of the backward pass, and little is left to send
    /// after its end. A bucket ends when it has an eighth of the model, or twice the bytes of all that follow it.
    /// </summary>
    public static IReadOnlyList<IReadOnlyList<NamedParameter>> Refine(IReadOnlyList<IReadOnlyList<NamedParameter>> plan, int ranks)
    {
        long minBytes = CountMinBytes(ranks);
        long total = plan.Sum(static bucket => bucket.Sum(static entry => entry.Bytes));
        long remaining = total;
        var refined = new List<IReadOnlyList<NamedParameter>>();
        foreach (IReadOnlyList<NamedParameter> bucket in plan)
        {
            List<NamedParameter> members = [];
            long bytes = 0;
            foreach (NamedParameter entry in bucket)
            {
                bool isFull = bytes >= minBytes && (bytes >= total / TargetBucketCount || bytes >= 2 * remaining);
                if (isFull && LayerNameOf(members[^1]) != LayerNameOf(entry))
                {
                    refined.Add(members);
                    members = [];
                    bytes = 0;
                }

                members.Add(entry);
                bytes += entry.Bytes;
                remaining -= entry.Bytes;
            }

            refined.Add(members);
        }

        return refined;
    }

    /// <summary>Returns about how many buckets <see cref="Refine"/> makes of a model with many layers.</summary>
    public static int EstimateRefinedCount(long bytes, int ranks) => (int)Math.Clamp(bytes / CountMinBytes(ranks), 1, TargetBucketCount);

    /// <summary>Returns the number of a model's default buckets across hosts.</summary>
    public static int CountRefined(nn.Module model, int ranks) =>
        Math.Max(1, Refine(Of(model, new(), smallFirst: true, new EmbeddingRows(model).Contains), ranks).Count);

    private static long CountMinBytes(int ranks) => (long)ranks * MinBytesPerRank;

    private static string LayerNameOf(NamedParameter entry) => entry.Name[..(entry.Name.LastIndexOf('.') + 1)];
}
