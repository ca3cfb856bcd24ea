using System.ComponentModel;
using Microsoft.Diagnostics.Runtime;

namespace Skein.Hosting.Launching.Hangs;

/// <summary>One thread of a process, and what it is in.</summary>
/// <param name="Name">As the system has it.</param>
/// <param name="Frames">Methods, the innermost first.</param>
internal sealed record ManagedThread(string Name, IReadOnlyList<string> Frames);

/// <summary>
/// Reads the managed stacks of another process from outside, as a debugger does: it need not answer, and may be stopped. It stands still
/// meanwhile, for some tenths of a second.
/// </summary>
/// <remarks>
/// <para>
/// The .NET diagnostics port returns stacks only from a responsive process, but the ranks that matter in a hang are often stopped, or stuck
/// where the runtime cannot suspend them. So ClrMD is always used, rather than kept as a rarely tested fallback. It needs ptrace
/// permission.
/// </para>
/// <para>
/// Each launcher reads the ranks of its own node and writes <c>rank-N.stacks</c>. Nothing is sent between nodes, because the network may be
/// the problem. With a shared run directory, every launcher's diagnosis covers the whole job; otherwise the files must be copied into one
/// folder. One launcher may stop the job before another has read its ranks' stacks; <c>--on-hang go-on</c> prevents that.
/// </para>
/// </remarks>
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
            // By default, a missing file would be requested from Microsoft's symbol server.
            using DataTarget target = DataTarget.AttachToProcess(processId, suspend: true, new DataTargetOptions { SymbolPaths = [] });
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
