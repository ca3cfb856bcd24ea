using System.Diagnostics;
using System.Runtime.Versioning;
using System.Text;
using Microsoft.Win32.SafeHandles;

namespace Skein.Core.Platform.Windows;

/// <summary>Starts, signals and identifies processes on Windows.</summary>
/// <remarks>
/// Workers always end when their launcher ends. If Windows asks "Terminate batch job (Y/N)?" after Ctrl-C, neither answer loses the job's
/// checkpoint.
/// </remarks>
[SupportedOSPlatform("windows")]
internal sealed partial class WindowsProcesses : SystemProcesses
{
    // Named shared memory is visible within one logon session.
    public override string HostId
    {
        get
        {
            using Process process = Process.GetCurrentProcess();
            return $"{Environment.MachineName}-{process.SessionId}";
        }
    }

    public override IDisposable Handle(ProcessSignal signal, Action handler)
    {
        WindowsSignals.Add(signal, handler);
        return new OnDispose(() => WindowsSignals.Remove(signal, handler));
    }

    public override void Send(int process, ProcessSignal signal)
    {
        if (!WindowsSignals.TrySend(process, signal)) ApplyDefault(process, signal);
    }

    // A console of its own, which is not shown, keeps Ctrl-C away from it.
    public override ProcessTree Start(ProcessStartInfo start)
    {
        start.CreateNoWindow = true;
        return new JobObject(Process.Start(start)!);
    }

    public override ProcessTree? StartSweeper(string variable, string value) => null;

    // A process that crashes exits with the status of its exception. One that taskkill /F or the Task Manager kills exits with 1, which
    // an elastic job counts as a crash.
    public override int ExitCodeOf(Process process) => (uint)process.ExitCode switch
    {
        uint.MaxValue => SignalExit + (int)ProcessSignal.Kill,     // Stop-Process and Process.Kill
        0xC000013A => SignalExit + (int)ProcessSignal.Interrupt,
        0xC000001D => SignalExit + 4,                              // an illegal instruction: SIGILL
        0xE0434352 or 0xC0000409 or 0x80131623 => SignalExit + 6,  // an unhandled exception, abort or FailFast: SIGABRT
        0xC0000005 or 0xC00000FD => SignalExit + 11,               // an access violation or stack overflow: SIGSEGV
        _ => process.ExitCode,
    };

    // Batch files are run only by their full name, because cmd.exe parses their arguments again.
    public override string? FindExecutable(string path) =>
        File.Exists($"{path}.exe") ? $"{path}.exe" : Path.HasExtension(path) && File.Exists(path) ? path : null;

    public override void UseUtf8Console()
    {
        var utf8 = new UTF8Encoding(encoderShouldEmitUTF8Identifier: false);
        if (!Console.IsOutputRedirected || !Console.IsErrorRedirected)
        {
            // The code page belongs to the console, which outlives this process.
            Encoding before = Console.OutputEncoding;
            Console.OutputEncoding = utf8;
            AppDomain.CurrentDomain.ProcessExit += (_, _) => Console.OutputEncoding = before;
        }

        if (Console.IsOutputRedirected) Console.SetOut(new StreamWriter(Console.OpenStandardOutput(), utf8) { AutoFlush = true });
        if (Console.IsErrorRedirected) Console.SetError(new StreamWriter(Console.OpenStandardError(), utf8) { AutoFlush = true });
        if (Console.IsInputRedirected) Console.SetIn(new StreamReader(Console.OpenStandardInput(), utf8));
    }

    /// <summary>Does to a process what POSIX does if it has no handler for the signal.</summary>
    internal static void ApplyDefault(int process, ProcessSignal signal)
    {
        const int Terminate = 1, SuspendAndResume = 0x800;
        using SafeProcessHandle handle = OpenProcess(Terminate | SuspendAndResume, 0, process);
        if (handle.IsInvalid) return;
        _ = signal switch
        {
            ProcessSignal.Stop => NtSuspendProcess(handle),
            ProcessSignal.Continue => NtResumeProcess(handle),
            _ => TerminateProcess(handle, SignalExit + (int)signal),
        };
    }

    [LibraryImport("kernel32")]
    private static partial SafeProcessHandle OpenProcess(int access, int inherit, int process);

    [LibraryImport("kernel32")]
    private static partial int TerminateProcess(SafeProcessHandle process, int exitCode);

    [LibraryImport("ntdll")]
    private static partial int NtSuspendProcess(SafeProcessHandle process);

    [LibraryImport("ntdll")]
    private static partial int NtResumeProcess(SafeProcessHandle process);
}
