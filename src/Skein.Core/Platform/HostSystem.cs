using System.Runtime.Versioning;

namespace Skein.Core.Platform;

/// <summary>
/// Chooses among the implementations in this folder: Linux, Windows, and plain POSIX for every other system. Linux's extend the POSIX ones
/// with faster or more exact calls.
/// </summary>
internal static class HostSystem
{
    /// <summary>Set to 1, it makes Linux take the POSIX implementations, so that tests can run what macOS would.</summary>
    public const string PortableVariable = "SKEIN_PORTABLE";

    /// <summary>Whether calls that only Linux has are used.</summary>
    [SupportedOSPlatformGuard("linux")]
    public static bool IsLinux { get; } =
        OperatingSystem.IsLinux() && Environment.GetEnvironmentVariable(PortableVariable) != "1" && !ImitatesMac;

    /// <summary>Whether the variable is <c>macos</c>, which also withholds the calls into LibTorch that macOS lacks.</summary>
    public static bool ImitatesMac => Environment.GetEnvironmentVariable(PortableVariable) == "macos";

    /// <summary>Whether users type commands into cmd or PowerShell, instead of a POSIX shell.</summary>
    public static bool HasWindowsShell => OperatingSystem.IsWindows();

    /// <summary>Returns the one-line refusal of a feature that needs Linux; null on Linux.</summary>
    /// <param name="feature">The sentence's subject, such as "the MPI transport".</param>
    /// <param name="remedy">What to do instead.</param>
    public static string? Refusal(string feature, string remedy) => OperatingSystem.IsLinux() ? null : $"{feature} needs Linux: {remedy}";
}
