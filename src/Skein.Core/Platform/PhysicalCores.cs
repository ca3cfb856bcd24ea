namespace Skein.Core.Platform;

/// <summary>Counts the cores that are worth a compute thread: one for each physical core, without Apple's efficiency cores.</summary>
/// <remarks>An operator waits for its slowest thread, and two threads of one core share its arithmetic units. Thread-safe.</remarks>
internal static class PhysicalCores
{
    /// <summary>The variable in which the launcher tells each worker its share, since a worker's mask may be that of all.</summary>
    public const string ShareVariable = "SKEIN_CORE_SHARE";

    /// <summary>The cores that this process may run on; its logical processors if the system does not tell.</summary>
    public static int Allowed { get; } = SystemCounters.Current.CountPhysicalCores() is > 0 and var cores
        ? cores
        : Environment.ProcessorCount;

    /// <summary>The same within the container's quota.</summary>
    public static int Usable => Math.Min(Allowed, Environment.ProcessorCount);

    /// <summary>Divides <see cref="Usable"/> among processes, and gives each at least one thread.</summary>
    public static int Divide(int processes) => Math.Max(1, Usable / processes);
}
