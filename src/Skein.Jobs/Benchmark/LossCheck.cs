namespace Skein.Jobs.Benchmark;

/// <summary>The first losses of a job beside those of one CPU process in float32.</summary>
/// <remarks>
/// The first four losses must agree within 0.1%, or 0.5% in mixed precision. The CPU process uses no fused operators. It would take too
/// long for <c>medium</c> and <c>large</c>, so these compare an extra run of the size <c>small</c>. A float16 job that has skipped an
/// update is repeated with a lower loss scale.
/// </remarks>
internal sealed record LossCheck(IReadOnlyList<float> Losses, IReadOnlyList<float> CpuLosses, double Tolerance)
{
    /// <summary>Enough for wrong gradients to show, and too few for training to magnify rounding.</summary>
    public const int Steps = 4;

    /// <summary>The largest relative difference; NaN if a loss is.</summary>
    public double Difference => Losses.Zip(CpuLosses, static (loss, cpu) => Math.Abs(((double)loss - cpu) / cpu)).Aggregate(Math.Max);

    public bool Ok => Difference <= Tolerance;

    /// <exception cref="InvalidOperationException">The job has skipped an update that the CPU has made.</exception>
    public static LossCheck Compare(TrainSummary run, TrainSummary onCpu, double tolerance)
    {
        if (run.SkippedSteps > 0) throw new InvalidOperationException("its float16 gradients overflow, so they cannot be checked");
        return new([.. run.LossHistory.Take(Steps)], [.. onCpu.LossHistory.Take(Steps)], tolerance);
    }

    public string DescribeMismatch() =>
        $"its first losses ({string.Join(", ", Losses)}) differ from those of one CPU process ({string.Join(", ", CpuLosses)}) by more "
        + $"than {Tolerance:0.#%}: please send this report to Skein's maintainers";
}
