using System.ComponentModel;
using System.Diagnostics;
using System.Runtime.Versioning;
using Microsoft.Win32.SafeHandles;

namespace Skein.Core.Platform.Windows;

/// <summary>Holds a process and its descendants. The system kills them when the handle is closed, however this process ends.</summary>
[SupportedOSPlatform("windows")]
internal sealed unsafe partial class JobObject : ProcessTree
{
    private const int MaxMembers = 1024;

    private readonly SafeWaitHandle job = CreateJobObjectW(0, 0);
    private readonly Lock gate = new();

    /// <exception cref="Win32Exception">The system refuses; the process is killed then.</exception>
    public JobObject(Process process)
        : base(process)
    {
        // JOBOBJECT_EXTENDED_LIMIT_INFORMATION, whose flags follow two time limits.
        const int ExtendedLimits = 9, FlagsIndex = 4, KillOnClose = 0x2000;
        int length = Environment.Is64BitProcess ? 144 : 112;
        int* limits = stackalloc int[length / sizeof(int)];
        limits[FlagsIndex] = KillOnClose;
        bool killsOnClose = SetInformationJobObject(job, ExtendedLimits, limits, length) != 0;
        if (killsOnClose && AssignProcessToJobObject(job, process.SafeHandle) != 0) return;
        int error = Marshal.GetLastPInvokeError();
        if (process.HasExited) return;
        process.Kill();
        Dispose();
        throw new Win32Exception(error);
    }

    // Where one member handles the signal, the others are left to it: they are shells around it and the host of its console.
    public override void Send(ProcessSignal signal)
    {
        lock (gate)
        {
            if (job.IsClosed) return;
            if (signal is ProcessSignal.Stop or ProcessSignal.Continue)
            {
                foreach (int id in Members()) WindowsProcesses.ApplyDefault(id, signal);
            }
            else if (!TrySend(signal))
            {
                _ = TerminateJobObject(job, SystemProcesses.SignalExit + (int)signal);
            }
        }
    }

    public override void SendToHandlers(ProcessSignal signal)
    {
        lock (gate) _ = !job.IsClosed && TrySend(signal);
    }

    public override void Dispose()
    {
        lock (gate) job.Dispose();
        base.Dispose();
    }

    private bool TrySend(ProcessSignal signal) => Members().Aggregate(false, (isSent, id) => WindowsSignals.TrySend(id, signal) | isSent);

    private int[] Members()
    {
        // JOBOBJECT_BASIC_PROCESS_ID_LIST: the number of processes, the number listed, and their IDs.
        const int ProcessIds = 3;
        int length = (2 * sizeof(int)) + (MaxMembers * sizeof(nint));
        int* list = stackalloc int[length / sizeof(int)];
        if (QueryInformationJobObject(job, ProcessIds, list, length, null) == 0) return [];
        return Array.ConvertAll(new Span<nint>(list + 2, list[1]).ToArray(), static id => (int)id);
    }

    [LibraryImport("kernel32")]
    private static partial SafeWaitHandle CreateJobObjectW(nint security, nint name);

    [LibraryImport("kernel32", SetLastError = true)]
    private static partial int SetInformationJobObject(SafeWaitHandle job, int kind, void* information, int length);

    [LibraryImport("kernel32")]
    private static partial int QueryInformationJobObject(SafeWaitHandle job, int kind, void* information, int length, int* written);

    [LibraryImport("kernel32", SetLastError = true)]
    private static partial int AssignProcessToJobObject(SafeWaitHandle job, SafeProcessHandle process);

    [LibraryImport("kernel32")]
    private static partial int TerminateJobObject(SafeWaitHandle job, int exitCode);
}
