using System.Globalization;
using Skein.Collectives;

namespace Skein.Training.Compression;

/// <summary>
/// Warns if compression sends more bytes than a plain all-reduce, as top-k does on many ranks. It counts one real exchange, because a
/// payload's length can depend on the values, and of the whole model, because headers can outweigh a tiny bucket.
/// </summary>
/// <param name="group">The ranks.</param>
/// <param name="averages">Those of the whole model; empty without compression.</param>
internal sealed class CompressionAudit(ProcessGroup group, CompressedAverage[] averages)
{
    private bool isDone = group.Members[group.Rank] != 0;

    /// <summary>To be called after each exchange. Judges once, on the job's rank 0, when every average is past its warm-up.</summary>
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
