namespace Skein.Workloads.Tasks;

/// <summary>The bytes of host memory that one worker needs beside its runtime. Only the certain part can refuse a job.</summary>
/// <param name="Required">What is in use at one time, however little memory there is.</param>
/// <param name="Likely">
/// What the peak usually adds: garbage, freed blocks that the allocator keeps, caches that shrink under a limit, and uncertain terms.
/// </param>
internal readonly record struct MemoryNeed(double Required, double Likely = 0)
{
    /// <summary>The code of .NET and LibTorch. A host's processes share these pages, and the system can drop them.</summary>
    public const double Libraries = 160 << 20;

    /// <summary>The private memory of a process that has trained a tiny model.</summary>
    public const double Runtime = 80 << 20;

    /// <summary>The expected peak of the process's resident size.</summary>
    public double Peak => Libraries + Runtime + Total;

    /// <summary>The memory without which the worker cannot finish.</summary>
    public double Min => Runtime + Required;

    public double Total => Required + Likely;

    public static MemoryNeed operator +(MemoryNeed first, MemoryNeed second) =>
        new(first.Required + second.Required, first.Likely + second.Likely);

    /// <summary>Returns the need of phases that follow each other, and reuse each other's memory.</summary>
    public static MemoryNeed Largest(params MemoryNeed[] phases)
    {
        double required = phases.Max(static phase => phase.Required);
        return new(required, phases.Max(static phase => phase.Total) - required);
    }

    /// <summary>Returns a need of which nothing is certain.</summary>
    public static MemoryNeed Perhaps(double bytes) => new(0, bytes);

    /// <summary>Returns the expected peak of a host that has so many workers.</summary>
    public double SumOver(int workers) => Libraries + (workers * (Runtime + Total));
}
