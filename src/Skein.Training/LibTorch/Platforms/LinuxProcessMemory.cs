using System.Globalization;
using System.Runtime.InteropServices;
using Skein.Core.Memory;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>Reads this process's use of memory, as Linux and the GNU C library count it.</summary>
internal sealed class LinuxProcessMemory : ProcessMemory
{
    private const string ResetPeak = "5";

    public override long InUse => CountAllocated();

    public override long Peak => Status("VmHWM:");

    /// <inheritdoc cref="InUse"/>
    public static long CountAllocated()
    {
        try
        {
            AllocatorState state = GetAllocatorState();
            return checked((long)(state.InUse + state.Mapped));
        }
        catch (Exception error) when (error is DllNotFoundException or EntryPointNotFoundException)
        {
            throw new PlatformNotSupportedException("measuring memory requires Linux with glibc 2.33 or later", error);
        }
    }

    public override long BeginPeak()
    {
        NativePages.TrimHeap();
        File.WriteAllText("/proc/self/clear_refs", ResetPeak);
        return Status("VmRSS:");
    }

    private static long Status(string field)
    {
        string line = File.ReadLines("/proc/self/status").First(line => line.StartsWith(field, StringComparison.Ordinal));
        ReadOnlySpan<char> kibibytes = line.AsSpan(field.Length, line.Length - field.Length - "kB".Length).Trim();
        return 1024 * long.Parse(kibibytes, NumberStyles.None, CultureInfo.InvariantCulture);
    }

    [DllImport("libc", EntryPoint = "mallinfo2")]
    private static extern AllocatorState GetAllocatorState();

    // The fields of struct mallinfo2.
    [StructLayout(LayoutKind.Sequential)]
    private readonly struct AllocatorState
    {
        private readonly nuint arena, freeChunks, fastChunks, mappings;
        public readonly nuint Mapped;
        private readonly nuint highest, fastBytes;
        public readonly nuint InUse;
        private readonly nuint free, keepable;
    }
}
