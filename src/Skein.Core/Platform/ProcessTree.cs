using System.Diagnostics;

namespace Skein.Core.Platform;

/// <summary>A child process and the processes that it starts: a session on POSIX systems, and a job object on Windows.</summary>
/// <param name="process">The child, owned from now on.</param>
internal abstract class ProcessTree(Process process) : IDisposable
{
    public Process Process { get; } = process;

    /// <summary>The child's process ID, which stays known after it has exited.</summary>
    protected int Id { get; } = process.Id;

    /// <summary>Sends a signal to all of the processes. One that is not handled has its default effect.</summary>
    public abstract void Send(ProcessSignal signal);

    /// <summary>Sends a signal only to the processes that handle it, since it would end a shell around them.</summary>
    public abstract void SendToHandlers(ProcessSignal signal);

    /// <summary>Releases the handles. On Windows that kills the remaining processes, as the death of this process would.</summary>
    public virtual void Dispose() => Process.Dispose();
}
