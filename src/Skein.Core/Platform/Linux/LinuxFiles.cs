using System.IO.Pipes;
using System.Runtime.Versioning;
using Microsoft.Win32.SafeHandles;
using Skein.Core.Platform.Posix;

namespace Skein.Core.Platform.Linux;

[SupportedOSPlatform("linux")]
internal sealed unsafe partial class LinuxFiles : PosixFiles
{
    /// <summary>Has a link for each descriptor of this process.</summary>
    public const string Descriptors = "/proc/self/fd";

    public override void EnlargePipe(Stream pipe)
    {
        const int SetPipeSize = 1031, LargestUnprivileged = 1 << 20;
        if (pipe is PipeStream stream) _ = fcntl(stream.SafePipeHandle, SetPipeSize, LargestUnprivileged);
    }

    public override void StartWriting(SafeFileHandle file, long offset, long length)
    {
        const int Write = 2;
        _ = sync_file_range(file, offset, length, Write);
    }

    public override (long Whole, long Fraction) ChangeTime(SafeFileHandle file)
    {
        const int OfDescriptor = 0x1000, Mask = 0x80, Index = 12, StatusLength = 32;
        long* status = stackalloc long[StatusLength];
        return statx(file, "", OfDescriptor, Mask, status) == 0 ? (status[Index], status[Index + 1]) : default;
    }

    // The runtime's locks are advisory, and miss a file that native code or a shell has opened.
    public override bool IsOpen(string path)
    {
        try
        {
            using var probe = new FileStream(path, FileMode.Open, FileAccess.Write, FileShare.ReadWrite | FileShare.Delete, bufferSize: 0);
            if (!Directory.Exists(Descriptors)) return false;
            // The probe's own descriptor gives the path without symbolic links.
            string? target = TargetOf(Path.Combine(Descriptors, $"{probe.SafeFileHandle.DangerousGetHandle()}"));
            return Directory.EnumerateFileSystemEntries(Descriptors).Count(descriptor => TargetOf(descriptor) == target) > 1;
        }
        catch (IOException)
        {
            // It is open without sharing.
            return true;
        }
    }

    private static string? TargetOf(string descriptor)
    {
        try
        {
            return new FileInfo(descriptor).LinkTarget;
        }
        catch (IOException)
        {
            // Another thread has closed it.
            return null;
        }
    }

    [LibraryImport("libc")]
    private static partial int fcntl(SafePipeHandle pipe, int command, int value);

    [LibraryImport("libc")]
    private static partial int sync_file_range(SafeFileHandle file, long offset, long bytes, int flags);

    [LibraryImport("libc", StringMarshalling = StringMarshalling.Utf8)]
    private static partial int statx(SafeFileHandle file, string path, int flags, int mask, long* status);
}
