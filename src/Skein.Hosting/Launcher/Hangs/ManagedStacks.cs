using System.Globalization;
using System.Runtime.InteropServices;
using Microsoft.Diagnostics.Runtime;

namespace Skein.Hosting;

/// <summary>One thread of a process, and what it is in.</summary>
/// <param name="Name">As the system has it.</param>
/// <param name="Frames">Methods, the innermost first.</param>
internal sealed record ManagedThread(string Name, IReadOnlyList<string> Frames);

/// <summary>
/// Reads the managed stacks of another process from outside, as a debugger does: it need not answer, and may be stopped. It stands still
/// meanwhile, for some tenths of a second.
/// </summary>
internal static unsafe partial class ManagedStacks
{
    private const int FramesTold = 200;

    private const int ChildSignal = 17;
    private const int NoStoppedChildren = 1;

    // struct sigaction of glibc and musl: a handler, a mask of 1024 bits, the flags.
    private const int ActionLength = 256;
    private const int FlagsOffset = 8 + 128;

    /// <summary>Returns the process's threads that run managed code.</summary>
    /// <exception cref="InvalidOperationException">It is no .NET process, or this one may not look into it.</exception>
    public static IReadOnlyList<ManagedThread> Of(int processId)
    {
        HearOnlyOfEnds();
        try
        {
            using DataTarget target = DataTarget.AttachToProcess(processId, suspend: true);
            if (target.ClrVersions.FirstOrDefault() is not { } version)
            {
                throw new InvalidOperationException($"process {processId} runs no .NET");
            }

            // What understands a runtime lies beside it, and need not be looked for elsewhere.
            string reader = Path.Combine(Path.GetDirectoryName(version.ModuleInfo.FileName)!, "libmscordaccore.so");
            using ClrRuntime runtime = File.Exists(reader) ? version.CreateRuntime(reader, ignoreMismatch: true) : version.CreateRuntime();
            return
            [
                .. runtime.Threads.Where(static thread => thread.IsAlive)
                    .Select(thread => new ManagedThread(NameOf(processId, thread.OSThreadId), [.. Frames(thread).Take(FramesTold)]))
                    .Where(static thread => thread.Frames.Count > 0),
            ];
        }
        catch (Exception error) when (error is ClrDiagnosticsException or IOException or UnauthorizedAccessException or ArgumentException)
        {
            throw new InvalidOperationException($"cannot attach to process {processId}: {error.Message}", error);
        }
    }

    /// <summary>
    /// Lets this process hear only of children that have ended. The same signal also says that a child has stopped, as one does that is
    /// looked into: the runtime would take it for ended, and the launcher would end the job.
    /// </summary>
    private static void HearOnlyOfEnds()
    {
        if (!OperatingSystem.IsLinux()) return;
        byte* action = stackalloc byte[ActionLength];
        if (SetAction(ChildSignal, null, action) != 0) return;
        *(int*)(action + FlagsOffset) |= NoStoppedChildren;
        _ = SetAction(ChildSignal, action, null);
    }

    [LibraryImport("libc", EntryPoint = "sigaction")]
    private static partial int SetAction(int signal, byte* action, byte* before);

    private static IEnumerable<string> Frames(ClrThread thread) =>
        thread.EnumerateStackTrace().Select(static frame => frame.Method?.Signature).OfType<string>();

    private static string NameOf(int processId, uint thread)
    {
        try
        {
            return File.ReadAllText(string.Create(CultureInfo.InvariantCulture, $"/proc/{processId}/task/{thread}/comm")).Trim();
        }
        catch (IOException)
        {
            return string.Create(CultureInfo.InvariantCulture, $"thread {thread}");
        }
    }
}
