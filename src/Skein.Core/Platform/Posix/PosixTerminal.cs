namespace Skein.Core.Platform.Posix;

/// <summary>The terminal that is this process's standard input. Not for Windows.</summary>
internal static partial class PosixTerminal
{
    private const int StandardInput = 0;

    // More than the struct termios of any system.
    private const int ModesLength = 256;

    /// <summary>Whether a shell has put this process in the background, so that the input is meant for another.</summary>
    public static bool IsInBackground => tcgetpgrp(StandardInput) is > 0 and var foreground && foreground != getpgrp();

    /// <summary>Returns the terminal's modes, such as its echo; null if the input is no terminal.</summary>
    public static byte[]? ReadModes()
    {
        byte[] modes = new byte[ModesLength];
        return tcgetattr(StandardInput, ref modes[0]) == 0 ? modes : null;
    }

    /// <summary>Restores the result of <see cref="ReadModes"/>, except in the background, where that would stop this process.</summary>
    public static void RestoreModes(byte[] modes)
    {
        const int AtOnce = 0;
        if (!IsInBackground) _ = tcsetattr(StandardInput, AtOnce, ref modes[0]);
    }

    [LibraryImport("libc")]
    private static partial int tcgetpgrp(int descriptor);

    [LibraryImport("libc")]
    private static partial int getpgrp();

    [LibraryImport("libc")]
    private static partial int tcgetattr(int descriptor, ref byte modes);

    [LibraryImport("libc")]
    private static partial int tcsetattr(int descriptor, int when, ref byte modes);
}
