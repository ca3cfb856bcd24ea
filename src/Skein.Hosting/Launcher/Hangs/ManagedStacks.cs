using System.ComponentModel;
using Microsoft.Diagnostics.Runtime;
using Skein.Core.Platform;

namespace Skein.Hosting;

/// <summary>One thread of a process, and what it is in.</summary>
/// <param name="Name">As the system has it.</param>
/// <param name="Frames">Methods, the innermost first.</param>
internal sealed record ManagedThread(string Name, IReadOnlyList<string> Frames);

/// <summary>
/// Reads the managed stacks of another process from outside, as a debugger does: it need not answer, and may be stopped. It stands still
/// meanwhile, for some tenths of a second.
/// </summary>
internal static class ManagedStacks
{
    private const int FramesTold = 200;

    /// <summary>Returns the process's threads that run managed code.</summary>
    /// <exception cref="InvalidOperationException">It is no .NET process, or this one may not look into it.</exception>
    public static IReadOnlyList<ManagedThread> Of(int processId)
    {
        SystemProcesses.Current.IgnoreStoppedChildren();
        try
        {
            using DataTarget target = DataTarget.AttachToProcess(processId, suspend: true);
            if (target.ClrVersions.FirstOrDefault() is not { } version)
            {
                throw new InvalidOperationException($"process {processId} runs no .NET");
            }

            // What understands a runtime lies beside it, and need not be looked for elsewhere.
            string folder = Path.GetDirectoryName(version.ModuleInfo.FileName)!;
            string? reader = Directory.EnumerateFiles(folder, "*mscordaccore.*").FirstOrDefault();
            using ClrRuntime runtime = reader is null ? version.CreateRuntime() : version.CreateRuntime(reader, ignoreMismatch: true);
            return
            [
                .. runtime.Threads.Where(static thread => thread.IsAlive)
                    .Select(thread => new ManagedThread(NameOf(processId, thread.OSThreadId), [.. Frames(thread).Take(FramesTold)]))
                    .Where(static thread => thread.Frames.Count > 0),
            ];
        }
        catch (Exception error)
            when (error is ClrDiagnosticsException or IOException or UnauthorizedAccessException or ArgumentException or Win32Exception)
        {
            throw new InvalidOperationException($"cannot attach to process {processId}: {error.Message}", error);
        }
    }

    private static IEnumerable<string> Frames(ClrThread thread) =>
        thread.EnumerateStackTrace().Select(static frame => frame.Method?.Signature).OfType<string>();

    private static string NameOf(int processId, uint thread) => SystemProcesses.Current.ThreadName(processId, thread) ?? $"thread {thread}";
}
