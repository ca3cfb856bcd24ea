namespace Skein.Collectives.Primitives;

/// <summary>
/// Whether the job is being debugged, as <c>SKEIN_DEBUG_RANK</c> declares. A rank at a breakpoint looks like a frozen one, and cannot
/// announce that it is not, so every process of the job sets its timeouts and its failure detection aside from the start.
/// </summary>
internal static class DebugMode
{
    public const string Variable = "SKEIN_DEBUG_RANK";

    /// <summary>The variable that marks the runs of the launcher's check, which nobody attends.</summary>
    public const string CheckVariable = "SKEIN_LOOP_CHECK";

    /// <summary>Replaces every timeout. Twice as many milliseconds still fit an <see cref="int"/>.</summary>
    public static TimeSpan Timeout { get; } = TimeSpan.FromDays(7);

    /// <summary>Whether this process belongs to such a job.</summary>
    public static bool IsActive { get; } = IsDeclared(Environment.GetEnvironmentVariable);

    /// <param name="variable">Looks up an environment variable.</param>
    public static bool IsDeclared(Func<string, string?> variable) =>
        variable(Variable) is { Length: > 0 } && string.IsNullOrEmpty(variable(CheckVariable));
}
