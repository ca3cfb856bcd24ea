using System.Globalization;
using System.Runtime.InteropServices;

namespace Skein.Training.LibTorch;

/// <summary>A range of this process's memory into which Linux has mapped an assembly. Changes never reach the file.</summary>
internal sealed unsafe class MappedImage(nuint start, nuint end, int protection)
{
    private const int Read = 1, Write = 2, Execute = 4;
    private const int PrivateAnonymous = 0x22, MayMoveFixed = 3;

    internal byte* Start => (byte*)start;

    internal ReadOnlySpan<byte> Bytes => new(Start, (int)Math.Min(end - start, int.MaxValue));

    /// <summary>Finds the mapping that holds an address; null where <c>/proc</c> is not available.</summary>
    internal static MappedImage? Containing(byte* address)
    {
        const string maps = "/proc/self/maps";
        if (!File.Exists(maps)) return null;
        foreach (string line in File.ReadLines(maps))
        {
            // 7fdd48283000-7fdd48400000 r--s …
            string[] fields = line.Split(['-', ' '], 3);
            nuint start = nuint.Parse(fields[0], NumberStyles.HexNumber), end = nuint.Parse(fields[1], NumberStyles.HexNumber);
            if ((nuint)address < start || (nuint)address >= end) continue;
            return new MappedImage(start, end, Read | (fields[2][1] == 'w' ? Write : 0) | (fields[2][2] == 'x' ? Execute : 0));
        }

        return null;
    }

    /// <summary>
    /// Replaces the pages at an address with a changed private copy. The runtime maps assemblies shared and read-only, so they cannot be
    /// made writable; and other threads may be reading them, so the copy takes their place in one system call.
    /// </summary>
    /// <exception cref="IOException">The system refused; the pages are unchanged.</exception>
    internal void Overwrite(byte* address, ReadOnlySpan<byte> content)
    {
        nuint page = (nuint)Environment.SystemPageSize, first = (nuint)address / page * page;
        nuint length = (((nuint)address + (nuint)content.Length + page - 1) / page * page) - first;
        nint copy = Map(0, length, Read | Write, PrivateAnonymous, -1, 0);
        if (copy == -1) throw Refused();
        Buffer.MemoryCopy((void*)first, (void*)copy, length, length);
        content.CopyTo(new Span<byte>((byte*)copy + ((nuint)address - first), content.Length));
        if (Protect(copy, length, protection) != 0 || Remap(copy, length, length, MayMoveFixed, first) == -1) throw Refused();
    }

    private static IOException Refused() => new($"cannot remap the loaded TorchSharp assembly: {Marshal.GetLastPInvokeErrorMessage()}");

    [DllImport("libc", EntryPoint = "mmap", SetLastError = true)]
    private static extern nint Map(nint address, nuint length, int protection, int flags, int file, nint offset);

    [DllImport("libc", EntryPoint = "mprotect", SetLastError = true)]
    private static extern int Protect(nint address, nuint length, int protection);

    [DllImport("libc", EntryPoint = "mremap", SetLastError = true)]
    private static extern nint Remap(nint address, nuint length, nuint newLength, int flags, nuint newAddress);
}
