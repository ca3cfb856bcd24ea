namespace Skein.Training.LibTorch.Platforms;

/// <summary>
/// Measures memory on macOS, which has no public call that resets a process's peak. A thread polls the allocator instead, so peaks shorter
/// than a millisecond and the allocator's fragmentation are missed.
/// </summary>
/// <param name="countAllocated">Returns the bytes that the C library has allocated and not freed.</param>
internal sealed class SampledProcessMemory(Func<long> countAllocated) : ProcessMemory
{
    private static readonly TimeSpan Interval = TimeSpan.FromMilliseconds(1);

    public override long InUse => countAllocated();

    /// <summary>The present resident size, as a lower bound.</summary>
    public override long Peak => Environment.WorkingSet;

    public override long BeginPeak() => Environment.WorkingSet;

    public override long MeasureRise(Action work)
    {
        long before = InUse;
        long highest = before;
        using var finished = new ManualResetEventSlim();
        var sampler = new Thread(Sample) { Name = "skein-memory", IsBackground = true };
        sampler.Start();
        try
        {
            work();
        }
        finally
        {
            finished.Set();
            sampler.Join();
        }

        return Math.Max(highest, InUse) - before;

        void Sample()
        {
            while (!finished.Wait(Interval)) highest = Math.Max(highest, InUse);
        }
    }
}
