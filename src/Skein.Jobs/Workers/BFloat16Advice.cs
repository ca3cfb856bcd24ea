using Skein.Jobs.Results;
using Skein.Training.LibTorch;

namespace Skein.Jobs.Workers;

/// <summary>Tells the user when a long fit leaves the processor's bfloat16 instructions unused.</summary>
internal static class BFloat16Advice
{
    // Some minutes of one core. A shorter fit is over before another precision has been tried.
    private const double FewestFlops = 1e13;

    // A multiplication and an addition for each weight, in the forward pass and for each of two gradients.
    private const int FlopsPerWeight = 6;

    /// <summary>Raises a note before a new fit in float32 on a CPU.</summary>
    /// <param name="job">The job.</param>
    /// <param name="flopsPerSample">The result of <see cref="DeviceUsage.CountFlops"/>, which is null for a fine-tune.</param>
    public static void NoteUnused(PreparedJob job, double? flopsPerSample)
    {
        if (Judge(job, flopsPerSample, BFloat16Support.Name) is { } notice) NoticeLog.Raise(notice);
    }

    /// <summary>Returns the note for a processor with the named instructions; null if it has none, or the job would not gain.</summary>
    public static Notice? Judge(PreparedJob job, double? flopsPerSample, string? instructions)
    {
        if (instructions is null || job is not { Device: "cpu", Precision: "fp32", Resumed: null }) return null;
        // Neither is known for the small networks of tables, whose conversions would cost more than their products save.
        double? ofSample = flopsPerSample ?? (FlopsPerWeight * job.Size.Parameters * job.Size.TokensPerSample);
        bool isLong = ofSample * job.Plan.BatchSize * job.Plan.Steps >= FewestFlops;
        if (!isLong) return null;
        return new(NoticeCode.FasterPrecision,
            $"matrix products run in float32, which leaves this processor's {instructions} instructions unused: try --precision "
            + PrecisionSettings.MixedBFloat16);
    }
}
