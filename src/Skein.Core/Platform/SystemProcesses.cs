using System.Diagnostics;
using Skein.Core.Platform.Linux;
using Skein.Core.Platform.Posix;
using Skein.Core.Platform.Windows;

namespace Skein.Core.Platform;

/// <summary>The operating system's part of starting, signalling and identifying processes. Thread-safe.</summary>
internal abstract class SystemProcesses
{
    /// <summary>The exit code of a process that a signal has ended is the signal's number plus this.</summary>
    public const int SignalExit = 128;

    public static SystemProcesses Current { get; } =
        OperatingSystem.IsWindows() ? new WindowsProcesses() : HostSystem.IsLinux ? new LinuxProcesses() : new PosixProcesses();

    /// <summary>Equal for processes that can share memory.</summary>
    public virtual string HostId => Environment.MachineName;

    /// <summary>The folders to search for programs where PATH is not set.</summary>
    protected virtual string DefaultPath => "";

    /// <summary>Calls <paramref name="handler"/> on another thread instead of the signal's default effect, until disposed.</summary>
    public abstract IDisposable Handle(ProcessSignal signal, Action handler);

    /// <summary>Returns whether this process was started with a signal ignored, as <c>nohup</c> does.</summary>
    public virtual bool IsIgnored(ProcessSignal signal) => false;

    /// <summary>Sends a signal to one process, if it still runs.</summary>
    public abstract void Send(int process, ProcessSignal signal);

    /// <summary>Starts a program out of reach of the terminal's Ctrl-C, which is then this process's to pass on.</summary>
    /// <param name="start">Has the program's full path, and its arguments in <see cref="ProcessStartInfo.ArgumentList"/>.</param>
    /// <exception cref="System.ComponentModel.Win32Exception">It cannot be started.</exception>
    public abstract ProcessTree Start(ProcessStartInfo start);

    /// <summary>
    /// Starts a process that, once its standard input is closed, kills every process that has a variable with this value. Returns null
    /// where a <see cref="ProcessTree"/> dies with its owner anyway.
    /// </summary>
    public abstract ProcessTree? StartSweeper(string variable, string value);

    /// <summary>
    /// Starts a process that, once its standard input is closed, writes a message to this one's standard error if a counter of
    /// <see cref="SystemCounters.FindMemoryKillCounter"/> exceeds the last number that it has read. Null on a system without such counters.
    /// </summary>
    /// <exception cref="System.ComponentModel.Win32Exception">It cannot be started.</exception>
    public virtual ProcessTree? StartMemoryKillReporter(string counter, string message) => null;

    /// <summary>Returns the exit code of a process that has exited; <see cref="SignalExit"/> + n if it died as by signal n.</summary>
    public virtual int ExitCodeOf(Process process) => process.ExitCode;

    /// <summary>Returns the executable file that a path names, or null. On Windows the path may lack <c>.exe</c>.</summary>
    public abstract string? FindExecutable(string path);

    /// <summary>Returns the path of a program on the PATH, or null.</summary>
    public string? FindOnPath(string program) =>
        Search(Environment.GetEnvironmentVariable("PATH") is { Length: > 0 } path ? path : DefaultPath, program);

    /// <summary>Returns a text that tells a running process from earlier ones with the same ID; null if there is none.</summary>
    public virtual string? StartOf(int process)
    {
        try
        {
            using Process running = Process.GetProcessById(process);
            // On Linux each process computes a slightly different time.
            return OperatingSystem.IsLinux() ? "running" : $"{running.StartTime.ToUniversalTime().Ticks}";
        }
        catch (Exception error) when (error is ArgumentException or InvalidOperationException or System.ComponentModel.Win32Exception)
        {
            return null;
        }
    }

    /// <summary>Returns the name of another process's thread; null where it is unknown.</summary>
    public virtual string? ThreadName(int process, uint thread) => null;

    /// <summary>Keeps the runtime from taking a child that a debugger has stopped for one that has exited.</summary>
    public virtual void IgnoreStoppedChildren()
    {
    }

    /// <summary>Sets an environment variable for native libraries that are loaded later. Returns false if that fails.</summary>
    public virtual bool SetNativeVariable(string name, string value)
    {
        Environment.SetEnvironmentVariable(name, value);
        return true;
    }

    /// <summary>Makes the standard streams use UTF-8 where the system's default is a legacy code page.</summary>
    public virtual void UseUtf8Console()
    {
    }

    /// <summary>Ends the process while other threads may be training, which LibTorch's destructors would crash.</summary>
    public void ExitDuringWork(int code)
    {
        SkipNativeDestructors();
        Environment.Exit(code);
    }

    /// <summary>Lets the process exit without running the destructors of native libraries, where the system can.</summary>
    public virtual void SkipNativeDestructors()
    {
    }

    /// <summary>Counts the NVIDIA GPUs that this process may use, without loading CUDA; 0 where only CUDA can tell.</summary>
    public virtual int CountGpus() => 0;

    internal static PosixSignalRegistration Register(PosixSignal signal, Action handler) => PosixSignalRegistration.Create(
        signal, context =>
        {
            context.Cancel = true;
            handler();
        });

    protected string? Search(string path, string program) => path.Split(Path.PathSeparator, StringSplitOptions.RemoveEmptyEntries)
        .Select(folder => FindExecutable(Path.Combine(folder.Trim('"'), program))).FirstOrDefault(static found => found is not null);
}
