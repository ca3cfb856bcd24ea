namespace Skein.Hosting.Launching;

/// <summary>Interprets the exit codes of workers, which carry signals as POSIX shells report them.</summary>
internal static class Signals
{
    /// <summary>The exit code of a program that was told to end and can go on later; no signal.</summary>
    public const int TryAgain = 75;

    /// <summary>The exit code after Ctrl-C.</summary>
    public const int Interrupted = 130;

    /// <summary>The exit code after SIGTERM, without a checkpoint.</summary>
    public const int Terminated = 143;

    /// <summary>The codes with which <c>dotnet</c> says that it cannot find a program or its runtime. They look like signals.</summary>
    public static IReadOnlyList<int> HostErrors { get; } = [145, 150, 155];

    private static Dictionary<int, string> Names { get; } = new()
    {
        [1] = "SIGHUP",
        [2] = "SIGINT",
        [3] = "SIGQUIT",
        [4] = "SIGILL",
        [6] = "SIGABRT",
        [7] = "SIGBUS",
        [8] = "SIGFPE",
        [9] = "SIGKILL",
        [11] = "SIGSEGV",
        [13] = "SIGPIPE",
        [15] = "SIGTERM",
    };

    /// <summary>Returns whether a process was ended from outside, and did not crash.</summary>
    public static bool IsKill(int exitCode) => (ProcessSignal)(exitCode - SystemProcesses.SignalExit)
        is ProcessSignal.Kill or ProcessSignal.Terminate or ProcessSignal.Interrupt or ProcessSignal.HangUp;

    /// <summary>Says how a process ended, to follow its name in a sentence.</summary>
    public static string Describe(int exitCode)
    {
        // The status codes of Windows are known by their hexadecimal form.
        if (exitCode < 0) return $"exited with code 0x{exitCode:X8}";
        var signal = exitCode - SystemProcesses.SignalExit;
        if (signal is <= 0 or > 64 || HostErrors.Contains(exitCode)) return $"exited with code {exitCode}";
        var name = Names.TryGetValue(signal, out var known) ? $" ({known})" : "";
        return $"was ended by signal {signal}{name}";
    }
}
