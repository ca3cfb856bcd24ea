namespace Skein.Jobs.Benchmark;

/// <summary>The first losses of a job beside those of one CPU process in float32.</summary>
internal sealed record LossCheck(IReadOnlyList<float> Losses, IReadOnlyList<float> CpuLosses, double Tolerance)
{
    /// <summary>Enough for wrong gradients to show, and too few for training to magnify rounding.</summary>
    public const int Steps = 4;

    /// <summary>The largest relative difference; NaN if a loss is.</summary>
    public double Difference => Losses.Zip(CpuLosses, static (loss, cpu) => Math.Abs(((double)loss - cpu) / cpu)).Aggregate(Math.Max);

    public bool Ok => Difference <= Tolerance;

    public static LossCheck Compare(TrainSummary run, TrainSummary onCpu, double tolerance)
    {
        // While float16's loss scale settles, it skips updates that the CPU makes.
        int steps = run.SkippedSteps > 0 ? 1 : Steps;
        return new([.. run.LossHistory.Take(steps)], [.. onCpu.LossHistory.Take(steps)], tolerance);
    }

    public string DescribeMismatch() =>
        $"its first losses ({string.Join(", ", Losses)}) differ from those of one CPU process ({string.Join(", ", CpuLosses)}) by more "
        + $"than {Tolerance:0.#%}: please send this report to Skein's maintainers";
}
