using System.Diagnostics;
using System.Runtime.Versioning;
using Skein.Core.Platform.Posix;

namespace Skein.Core.Platform.Linux;

[SupportedOSPlatform("linux")]
internal sealed unsafe class LinuxProcesses : PosixProcesses
{
    // Containers with separate process namespaces count as different hosts.
    public override string HostId =>
        $"{File.ReadAllText("/proc/sys/kernel/random/boot_id").Trim()}-{new FileInfo("/proc/self/ns/pid").LinkTarget}";

    protected override string[] SessionCommand => [FindTool("setsid", "install util-linux")];

    protected override string ListMarked =>
        """for file in $(grep -ls "$1=$2" /proc/[0-9]*/environ); do file=${file#/proc/}; echo "${file%/environ}"; done""";

    public override ProcessTree StartMemoryKillReporter(string counter, string message)
    {
        const string Script = """
            exec >&2
            while read -r line; do known=$line; done
            [ -n "$known" ] && [ -r "$1" ] || exit
            while read -r name count; do
                if [ "$name" = oom_kill ] && [ "$count" -gt "$known" ]; then printf '%s\n' "$2"; fi
            done <"$1"
            """;
        return Start(new ProcessStartInfo("/bin/sh", ["-c", Script, "memory-reporter", counter, message]) { RedirectStandardInput = true });
    }

    // The program's name, in parentheses, may contain anything; the start is the twentieth field after it.
    public override string? StartOf(int process) =>
        KernelFile.Line($"/proc/{process}/stat") is { } line ? line[(line.LastIndexOf(')') + 2)..].Split(' ')[19] : null;

    public override string? ThreadName(int process, uint thread) => KernelFile.Line($"/proc/{process}/task/{thread}/comm");

    public override void IgnoreStoppedChildren()
    {
        // struct sigaction of glibc and musl: a handler, a mask of 1024 bits, the flags.
        const int ChildSignal = 17, NoStoppedChildren = 1, ActionLength = 256, FlagsOffset = 8 + 128;
        byte* action = stackalloc byte[ActionLength];
        if (sigaction(ChildSignal, null, action) != 0) return;
        *(int*)(action + FlagsOffset) |= NoStoppedChildren;
        _ = sigaction(ChildSignal, action, null);
    }

    // Exit handlers run in reverse order. Only glibc has on_exit.
    public override void SkipNativeDestructors()
    {
        if (NativeLibrary.TryLoad("libc.so.6", out nint libc) && NativeLibrary.TryGetExport(libc, "on_exit", out nint register))
        {
            _ = ((delegate* unmanaged<nint, nint, int>)register)(NativeLibrary.GetExport(libc, "_exit"), 0);
        }
    }

    // A container has one device file for each GPU that it was given.
    public override int CountGpus() => Enumerable.Range(0, 64).Count(static index => File.Exists($"/dev/nvidia{index}"));

    // The kernel tells which signals a process handles, whatever language it is written in.
    protected override IDisposable? Announce(ProcessSignal signal) => null;

    protected override bool Handles(int process, ProcessSignal signal) =>
        KernelFile.Line($"/proc/{process}/status", "SigCgt:") is { } mask
        && ((Convert.ToUInt64(mask, 16) >> (NumberOf(signal) - 1)) & 1) != 0;
}
