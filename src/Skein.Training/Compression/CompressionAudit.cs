using System.Globalization;
using Skein.Core.Notices;

namespace Skein.Training.Compression;

/// <summary>
/// Warns if compression sends more bytes than a plain all-reduce, as top-k does on many ranks. It counts the bytes of a real step, because
/// a payload's length can depend on the values. It sums over the whole model, because headers can outweigh a tiny bucket.
/// </summary>
/// <param name="group">The ranks that average their gradients.</param>
/// <param name="averages">The compressor of each gradient bucket.</param>
internal sealed class CompressionAudit(ProcessGroup group, CompressedAverage[] averages)
{
    // Only the job's rank 0 checks, so the other ranks are done from the start.
    private bool isDone = group.Members[group.Rank] != 0;

    /// <summary>
    /// Call this after each step's averaging. It checks only once, on the job's rank 0, when every bucket is past its warm-up.
    /// </summary>
    public void WarnIfCostly()
    {
        if (isDone || Array.Exists(averages, static average => average.SteadyBytes is null)) return;
        isDone = true;
        long sent = averages.Sum(static average => average.SteadyBytes!.Value);
        long plain = averages.Sum(static average => average.PlainBytes);
        if (sent <= plain) return;

        CompressionSpec worst = averages.MaxBy(static average => average.SteadyBytes - average.PlainBytes)!.Spec;
        string remedy = worst is { Name: "topk", IsCustom: false }
            ? "its traffic grows with the ranks, so lower its ratio, or use int8, qsgd or powersgd"
            : "use another method, or none";
        double percent = Math.Ceiling(100.0 * sent / plain);
        NoticeLog.Raise(NoticeCode.CostlyCompression, string.Create(
            CultureInfo.InvariantCulture,
            $"on {group.WorldSize} ranks, compression {worst} sends {percent:F0}% of the bytes of an uncompressed all-reduce: {remedy}"));
    }
}
