namespace Skein.Jobs.Benchmark;

/// <summary>The speed of a run after the first third of its steps, which compile code, choose kernels and allocate memory.</summary>
/// <param name="SamplesPerSecond">Of all workers together.</param>
/// <param name="DataWaitShare">The share of the time that a worker waited for data; the largest, since the others wait for it.</param>
internal sealed record WarmSteps(double SamplesPerSecond, double DataWaitShare)
{
    public static WarmSteps Read(string runDirectory, long steps)
    {
        long first = (steps / 3) + 1;
        StepLine[] ranks = [.. RunReader.MetricFiles(runDirectory).Values.Select(Average)];
        return new(ranks[0].Samples / ranks[0].StepSeconds, ranks.Max(static rank => rank.DataSeconds / rank.StepSeconds));

        StepLine Average(string file) => new([.. RunReader.ReadSteps(file).Where(line => line.Step >= first)], first, steps);
    }
}
