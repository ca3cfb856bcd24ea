using System.ComponentModel;
using System.Diagnostics;
using System.Runtime.Versioning;

namespace Skein.Core.Platform.Posix;

/// <summary>Needs neither <c>/proc</c> nor the program <c>setsid</c>, which macOS lacks.</summary>
[UnsupportedOSPlatform("windows")]
internal unsafe partial class PosixProcesses : SystemProcesses
{
    private const UnixFileMode AnyExecute = UnixFileMode.UserExecute | UnixFileMode.GroupExecute | UnixFileMode.OtherExecute;

    // Workers run in sessions of their own.
    private static readonly NamedWaitHandleOptions AcrossSessions = new() { CurrentUserOnly = true, CurrentSessionOnly = false };

    protected override string DefaultPath => "/usr/local/bin:/usr/bin:/bin";

    /// <summary>A command that starts a new session and then executes its arguments.</summary>
    protected virtual string[] SessionCommand =>
        [FindTool("perl", "install Perl"), "-MPOSIX=setsid", "-e", "setsid; exec { $ARGV[0] } @ARGV; die \"$ARGV[0]: $!\\n\"", "--"];

    /// <summary>A shell pipeline that prints the IDs of the processes that have the variable <c>$1</c> set to <c>$2</c>.</summary>
    protected virtual string ListMarked =>
        """ps axeww -o pid= -o command= | awk -v name="$1" -v value="$2" 'index($0, name "=" value) { print $1 }'""";

    public override IDisposable Handle(ProcessSignal signal, Action handler)
    {
        PosixSignalRegistration registration = Register(
            signal switch
            {
                ProcessSignal.HangUp => PosixSignal.SIGHUP,
                ProcessSignal.Interrupt => PosixSignal.SIGINT,
                ProcessSignal.Quit => PosixSignal.SIGQUIT,
                ProcessSignal.Terminate => PosixSignal.SIGTERM,
                _ => (PosixSignal)NumberOf(signal),
            },
            handler);
        IDisposable? announcement = signal is ProcessSignal.Quit or ProcessSignal.Save ? Announce(signal) : null;
        return new OnDispose(() =>
        {
            announcement?.Dispose();
            registration.Dispose();
        });
    }

    public override bool IsIgnored(ProcessSignal signal)
    {
        // Every system's struct sigaction begins with the handler.
        const int ActionWords = 64, Ignore = 1;
        nint* action = stackalloc nint[ActionWords];
        return sigaction(NumberOf(signal), null, action) == 0 && action[0] == Ignore;
    }

    public override void Send(int process, ProcessSignal signal) => _ = kill(process, NumberOf(signal));

    public override ProcessTree Start(ProcessStartInfo start)
    {
        string[] command = [.. SessionCommand, start.FileName, .. start.ArgumentList];
        start.FileName = command[0];
        start.ArgumentList.Clear();
        foreach (string argument in command[1..]) start.ArgumentList.Add(argument);
        return new Session(Process.Start(start)!, this);
    }

    public override ProcessTree StartSweeper(string variable, string value)
    {
        // Repeated, because what is being killed may have started something since it was listed.
        string script = $"""
            while read -r _; do :; done
            exec >/dev/null 2>&1
            for _ in 1 2 3 4 5 6 7 8 9 10; do
                marked=$({ListMarked})
                [ -n "$marked" ] || break
                kill -KILL $marked
            done
            """;
        var start = new ProcessStartInfo("/bin/sh", ["-c", script, "skein-sweeper", variable, value]) { RedirectStandardInput = true };
        start.Environment.Remove(variable);
        return Start(start);
    }

    public override string? FindExecutable(string path) =>
        File.Exists(path) && (File.GetUnixFileMode(path) & AnyExecute) != 0 ? path : null;

    // The runtime keeps its own copy of the environment, so neither the host's code nor the processes that it starts see the change.
    public override bool SetNativeVariable(string name, string value) => setenv(name, value, 1) == 0;

    /// <summary>Returns a signal's number, which follows BSD on every POSIX system of .NET but Linux and Android.</summary>
    internal static int NumberOf(ProcessSignal signal, bool isBsd) => signal switch
    {
        ProcessSignal.Save => isBsd ? 30 : 10,
        ProcessSignal.Stop => isBsd ? 17 : 19,
        ProcessSignal.Continue => isBsd ? 19 : 18,
        _ => (int)signal,
    };

    protected static int NumberOf(ProcessSignal signal) => NumberOf(signal, !OperatingSystem.IsLinux() && !OperatingSystem.IsAndroid());

    /// <summary>Lets <see cref="Handles"/> in other processes see that this one handles a signal, until the result is disposed.</summary>
    protected virtual IDisposable? Announce(ProcessSignal signal)
    {
        try
        {
            return new Mutex(AnnouncementOf(Environment.ProcessId, signal), AcrossSessions);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or PlatformNotSupportedException)
        {
            // Without a temporary directory, the signal still works when it is sent to this process itself.
            return null;
        }
    }

    protected virtual bool Handles(int process, ProcessSignal signal)
    {
        if (!Mutex.TryOpenExisting(AnnouncementOf(process, signal), AcrossSessions, out Mutex? announcement)) return false;
        announcement.Dispose();
        return true;
    }

    /// <summary>Finds a program that Skein itself needs, wherever the user's PATH leads.</summary>
    protected string FindTool(string name, string remedy) => Search($"{Environment.GetEnvironmentVariable("PATH")}:{DefaultPath}", name)
        ?? throw new Win32Exception($"starting a process needs the program {name}: {remedy}");

    private static string AnnouncementOf(int process, ProcessSignal signal) => $"skein-{process}-{signal}";

    [LibraryImport("libc")]
    protected static partial int sigaction(int signal, void* action, void* before);

    [LibraryImport("libc")]
    private static partial int kill(int process, int signal);

    [LibraryImport("libc")]
    private static partial int getsid(int process);

    [LibraryImport("libc", StringMarshalling = StringMarshalling.Utf8)]
    private static partial int setenv(string name, string value, int overwrite);

    private sealed class Session(Process leader, PosixProcesses system) : ProcessTree(leader)
    {
        // The group of a leader that is gone may still have members.
        public override void Send(ProcessSignal signal) => system.Send(-Id, signal);

        public override void SendToHandlers(ProcessSignal signal)
        {
            foreach (Process process in Process.GetProcesses())
            {
                if (getsid(process.Id) == Id && system.Handles(process.Id, signal)) system.Send(process.Id, signal);
                process.Dispose();
            }
        }
    }
}
