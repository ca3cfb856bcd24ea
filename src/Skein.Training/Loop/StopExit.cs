using Skein.Core;

namespace Skein.Training.Loop;

/// <summary>
/// Sets the exit code of a program that a signal has stopped: 130 after Ctrl-C, and after SIGTERM 75 with a checkpoint or 143 without. If
/// the program does not catch the cancellation, it exits without a stack trace.
/// </summary>
internal static class StopExit
{
    public const int InterruptedCode = 130;

    private const int RefusedCode = 2;
    private const int SavedCode = 75;
    private const int TerminatedCode = 143;

    private static int hasStopped;

    /// <summary>
    /// Sets the exit code, and prints on the main rank whether a checkpoint was saved. Only the first call has an effect.
    /// </summary>
    public static void Report(OperationCanceledException stop, bool isMain, bool isInterrupt)
    {
        if (Interlocked.Exchange(ref hasStopped, 1) == 1) return;
        long? saved = (stop as TrainingCanceledException)?.SavedStep;
        int code = saved is null ? TerminatedCode : SavedCode;
        if (isInterrupt) code = InterruptedCode;
        Environment.ExitCode = code;
        // The runtime prints the stack trace and aborts only after this event.
        AppDomain.CurrentDomain.UnhandledException += (_, unhandled) =>
        {
            if ((unhandled.ExceptionObject as Exception)?.GetBaseException() is OperationCanceledException) Environment.Exit(code);
        };
        if (!isMain) return;

        string signal = isInterrupt ? "Ctrl-C" : "SIGTERM";
        HostProcess.WriteLine(saved is null
            ? $"skein: stopped by {signal} without a new checkpoint; --resume continues from the latest one, if there is one"
            : $"skein: stopped by {signal}; step {saved} is saved: continue with --resume");
    }

    /// <summary>
    /// Creates the error for a launcher's option that the program cannot follow. If the program does not catch it, the process prints only
    /// the message, and exits like a refused command.
    /// </summary>
    public static NotSupportedException Refuse(string message) => Refuse(new NotSupportedException(message));

    /// <summary>Gives another error the same exit, and returns it.</summary>
    public static T Refuse<T>(T refusal)
        where T : Exception
    {
        AppDomain.CurrentDomain.UnhandledException += (_, unhandled) =>
        {
            if (unhandled.ExceptionObject != refusal) return;
            HostProcess.WriteLine($"skein: {refusal.Message}");
            Environment.Exit(RefusedCode);
        };
        return refusal;
    }
}
