using System.ComponentModel;
using Skein.Core;
using Skein.Core.Memory;
using Skein.Core.Platform;
using Skein.Hosting.Launching;

namespace Skein.Jobs.Launching;

/// <summary>
/// Reports that this process was killed for lack of memory, which it cannot do itself. A small shell outlives it, and writes one line if
/// the kernel has counted such a kill.
/// </summary>
/// <remarks>If Linux kills the whole container, only the scheduler can tell why.</remarks>
internal sealed class MemoryKillReporter : IDisposable
{
    private static readonly TimeSpan ExitTimeout = TimeSpan.FromSeconds(5);

    private readonly ProcessTree shell;
    private readonly MemoryKills kills;

    private MemoryKillReporter(ProcessTree shell, string counter)
    {
        this.shell = shell;
        kills = new(counter, SendExpired);
    }

    /// <summary>Watches until disposed. Returns null if Skein's launcher watches this process, or the system cannot tell.</summary>
    public static MemoryKillReporter? Start()
    {
        bool isLaunched = Environment.GetEnvironmentVariable(Sweeper.Mark) is not null;
        if (isLaunched || SystemCounters.Current.FindMemoryKillCounter() is not { } counter) return null;
        try
        {
            string text = $"the process was killed by the system because it {HostMemory.Shortage}";
            var line = new OutputLine(LineKind.Warning, text) { Prefix = Messages.Prefix, Cause = FailureCause.Limit };
            string message = line.Format(HostProcess.UsesConsole && OutputLine.IsTagged);
            return SystemProcesses.Current.StartMemoryKillReporter(counter, message) is { } shell ? new(shell, counter) : null;
        }
        catch (Win32Exception)
        {
            // An image without a shell still trains.
            return null;
        }
    }

    public void Dispose()
    {
        kills.Dispose();
        shell.Process.Kill();
        // On a busy machine, the shell could otherwise outlive the command.
        shell.Process.WaitForExit(ExitTimeout);
        shell.Process.StandardInput.BaseStream.Dispose();
        shell.Dispose();
    }

    private void SendExpired(long count)
    {
        try
        {
            shell.Process.StandardInput.WriteLine(count);
        }
        catch (Exception error) when (error is IOException or InvalidOperationException)
        {
            // The shell has been ended, which does not concern the job.
        }
    }
}
