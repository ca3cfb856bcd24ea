using Skein.Hosting.Launching;
using k8s.Models;

namespace Skein.Kubernetes;

/// <summary>Decides from a launcher's exit code whether its pod is replaced, or its Job fails.</summary>
internal static class PodFailures
{
    /// <summary>The launcher's exit code after SIGTERM.</summary>
    public const int Preempted = 75;

    /// <summary>The exit code of a failed pod that an elastic job can do without (EX_NOHOST of sysexits.h).</summary>
    public const int Left = 68;

    /// <summary>The exit codes after SIGKILL and an unhandled SIGTERM.</summary>
    public const int Killed = 137, Terminated = 143;

    // The launcher's exit code after a fault of storage, the network, credentials or another node.
    private const int Unavailable = 69;

    // Higher codes come from signals, or from the container runtime: 128 if a container cannot start, and 255 after a reboot.
    private const int LargestOwnCode = 127;

    // SIGILL, SIGFPE and SIGSEGV, and the SIGABRT with which .NET ends after an unhandled exception.
    private static readonly int[] Crashes = [132, 134, 136, 139];

    /// <summary>The codes that mean the program's own error, which another pod would repeat. In ascending order.</summary>
    public static IReadOnlyList<int> ProgramErrors { get; } =
        [.. Enumerable.Range(1, LargestOwnCode).Except([Left, Unavailable, Preempted]), .. Crashes, .. Signals.HostErrors];

    /// <summary>Returns the policy. Its first matching rule applies, and pods that match none count towards the retry limit.</summary>
    /// <remarks>
    /// No index may fail for good while the others continue, because Kubernetes would then fail the Job even after pod 0 has succeeded.
    /// </remarks>
    public static V1PodFailurePolicy CreatePolicy(bool isElastic)
    {
        V1PodFailurePolicyRule disrupted =
            new() { Action = "Ignore", OnPodConditions = [new() { Type = "DisruptionTarget", Status = "True" }] };
        if (isElastic) return new() { Rules = [disrupted, CreateRule("Ignore", [Left, Preempted])] };
        return new() { Rules = [disrupted, CreateRule("Ignore", [Preempted]), CreateRule("FailJob", ProgramErrors)] };
    }

    private static V1PodFailurePolicyRule CreateRule(string action, IEnumerable<int> codes) => new()
    {
        Action = action,
        OnExitCodes = new() { ContainerName = JobManifests.Container, OperatorProperty = "In", Values = [.. codes] },
    };
}
