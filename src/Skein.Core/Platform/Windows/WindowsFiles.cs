using System.Diagnostics;
using System.Runtime.Versioning;
using System.Security.AccessControl;
using System.Security.Principal;
using Microsoft.Win32.SafeHandles;
using Skein.Core.Notices;

namespace Skein.Core.Platform.Windows;

/// <summary>File operations on Windows.</summary>
/// <remarks>
/// Windows does not let a file be replaced or deleted while some programs have it open. A reader that shares deletion, as the dashboard
/// does, delays a save by a second at most. On NTFS the file is still replaced atomically. On other file systems, and for the model folder,
/// the old files are first moved aside.
/// </remarks>
[SupportedOSPlatform("windows")]
internal sealed unsafe partial class WindowsFiles : SystemFiles
{
    private const int AccessDenied = 5, SharingViolation = 32, LockViolation = 33, DirectoryNotEmpty = 145, MappedFile = 1224;
    private const FileShare ShareAll = FileShare.ReadWrite | FileShare.Delete;

    // Appenders take turns by locking this byte, which is beyond the end of any file and so hinders no reader.
    private const long AppendLock = 1L << 62;

    private static readonly Retry Backoff = new(TimeSpan.FromMilliseconds(2), TimeSpan.FromMilliseconds(50));
    private static readonly TimeSpan PatienceToDelete = TimeSpan.FromSeconds(3);

    // Most readers are done by then, so the moves that are not atomic are rarely needed.
    private static readonly TimeSpan ShortRead = TimeSpan.FromSeconds(1);

    private static readonly WellKnownSidType[] Others =
    [
        WellKnownSidType.WorldSid, WellKnownSidType.AuthenticatedUserSid, WellKnownSidType.BuiltinUsersSid,
        WellKnownSidType.BuiltinGuestsSid, WellKnownSidType.InteractiveSid,
    ];

    /// <summary>How long a write waits for another program to close a file.</summary>
    public TimeSpan Patience { get; init; } = TimeSpan.FromSeconds(30);

    public override FileShare LockSharing => FileShare.Delete;

    public override FileStream CreatePrivate(string path, FileStreamOptions options)
    {
        FileSystemRights rights = FileSystemRights.Write | (options.Access == FileAccess.Write ? 0 : FileSystemRights.Read);
        return new FileInfo(path).Create(
            options.Mode, rights, options.Share, Math.Max(1, options.BufferSize), options.Options,
            OwnerOnly(new FileSecurity(), InheritanceFlags.None));
    }

    public override void CreatePrivateDirectory(string path)
    {
        if (Directory.Exists(path)) return;
        // Missing parents would get the same access list.
        if (Path.GetDirectoryName(Path.GetFullPath(path)) is { } parent) Directory.CreateDirectory(parent);
        OwnerOnly(new DirectorySecurity(), InheritanceFlags.ContainerInherit | InheritanceFlags.ObjectInherit).CreateDirectory(path);
    }

    // Each user has a temporary directory of their own.
    public override string TemporaryDirectory(string name) => Path.Combine(Path.GetTempPath(), name);

    public override bool TryClaimDirectory(string path)
    {
        CreatePrivateDirectory(path);
        return true;
    }

    public override string? FindExposure(string path)
    {
        const FileSystemRights Content = FileSystemRights.ReadData | FileSystemRights.WriteData;
        using var file = new FileStream(path, FileMode.Open, FileAccess.Read, ShareAll);
        string[] exposedTo =
        [
            .. file.GetAccessControl().GetAccessRules(true, true, typeof(SecurityIdentifier)).Cast<FileSystemAccessRule>()
                .Where(static rule => rule.AccessControlType == AccessControlType.Allow && (rule.FileSystemRights & Content) != 0
                    && Others.Any(((SecurityIdentifier)rule.IdentityReference).IsWellKnown))
                .Select(static rule => $"*{rule.IdentityReference}").Distinct(),
        ];
        // Ending the inheritance leaves the file's own entries.
        return exposedTo.Length == 0
            ? null
            : $"icacls {ShellWord.Quote(path)} /inheritance:r /remove:g {string.Join(' ', exposedTo)} /grant:r "
                + $"\"{Environment.UserName}:F\"";
    }

    public override void Replace(string source, string destination)
    {
        // Windows would answer "access denied", which is waited for.
        if (Directory.Exists(destination)) throw new IOException($"{destination} is a directory");
        try
        {
            Repeat(Patience, waited =>
            {
                if (TryRenameOverReaders(source, destination)) return;
                if (waited > ShortRead && File.Exists(destination)) MoveAsideAndReplace(source, destination);
                else File.Move(source, destination, overwrite: true);
            });
        }
        catch (Exception error) when (IsInUse(error))
        {
            // The system's message names no file.
            string open = File.Exists(destination) ? destination : source;
            throw new IOException($"{open} is open in another program, or is protected: close it there, and try again", error.HResult);
        }
    }

    // A directory cannot be renamed while a file in it is open, but the file can if its reader shares deletion.
    public override void MoveDirectory(string source, string destination)
    {
        try
        {
            Repeat(ShortRead, _ => Directory.Move(source, destination));
        }
        catch (Exception error) when (IsInUse(error) && Directory.Exists(source))
        {
            MoveEntries(source, destination);
        }
    }

    public override void Delete(string path) => Repeat(PatienceToDelete, _ => File.Delete(path));

    public override void DiscardDirectory(string path)
    {
        try
        {
            Repeat(PatienceToDelete, _ => Directory.Delete(path, recursive: true));
        }
        catch (Exception error) when (IsInUse(error))
        {
            // The caller's work is done, and only space is lost.
        }
    }

    // DriveInfo refuses UNC paths, and misses volumes that are mounted on a folder.
    public override long FreeBytes(string directory)
    {
        long free;
        return GetDiskFreeSpaceExW(Path.TrimEndingDirectorySeparator(NativePath(directory)) + '\\', &free, null, null) != 0
            ? free
            : throw new IOException($"cannot read the free space of {directory}: {Marshal.GetLastPInvokeErrorMessage()}");
    }

    public override (long Whole, long Fraction) ChangeTime(SafeFileHandle file)
    {
        // FILE_BASIC_INFO: the times of creation, access, writing and change, and the attributes.
        const int BasicInformation = 0, Words = 5;
        long* information = stackalloc long[Words];
        return GetFileInformationByHandleEx(file, BasicInformation, information, Words * sizeof(long)) != 0
            ? (information[3], 0)
            : base.ChangeTime(file);
    }

    // FILE_APPEND_DATA would be atomic on a local disk only.
    public override void Append(string path, ReadOnlySpan<byte> bytes)
    {
        byte[] content = bytes.ToArray();
        Repeat(Patience, _ =>
        {
            using var file = new FileStream(path, FileMode.OpenOrCreate, FileAccess.Write, ShareAll, bufferSize: 0);
            file.Lock(AppendLock, 1);
            try
            {
                file.Seek(0, SeekOrigin.End);
                file.Write(content);
            }
            finally
            {
                file.Unlock(AppendLock, 1);
            }
        });
    }

    /// <summary>Repeats an operation, which is told how long it has waited, while an open file prevents it.</summary>
    private static void Repeat(TimeSpan limit, Action<TimeSpan> operation)
    {
        long start = Stopwatch.GetTimestamp();
        Backoff.Run(
            () =>
            {
                operation(Stopwatch.GetElapsedTime(start));
                return true;
            },
            (error, _) => IsInUse(error) && Stopwatch.GetElapsedTime(start) < limit);
    }

    // Windows also reports an open file as "access denied" or, when its deletion is pending, as a directory that is not empty.
    private static bool IsInUse(Exception error) => error is IOException or UnauthorizedAccessException
        && (error.HResult & 0xFFFF) is AccessDenied or SharingViolation or LockViolation or DirectoryNotEmpty or MappedFile;

    /// <summary>Returns a full path, with the prefix that .NET adds to its own calls to lift the limit of 260 characters.</summary>
    private static string NativePath(string path) => Path.GetFullPath(path) switch
    {
        ({ Length: < 240 } or ['\\', '\\', '?' or '.', '\\', ..]) and var usable => usable,
        ['\\', '\\', .. var shared] => $@"\\?\UNC\{shared}",
        var local => $@"\\?\{local}",
    };

    private static T OwnerOnly<T>(T security, InheritanceFlags inheritance)
        where T : FileSystemSecurity
    {
        using var identity = WindowsIdentity.GetCurrent();
        security.SetOwner(identity.User!);
        security.SetAccessRuleProtection(isProtected: true, preserveInheritance: false);
        security.AddAccessRule(new FileSystemAccessRule(
            identity.User!, FileSystemRights.FullControl, inheritance, PropagationFlags.None, AccessControlType.Allow));
        return security;
    }

    /// <summary>Renames with POSIX semantics, which NTFS has since Windows 10 1709. Readers must have shared deletion.</summary>
    private static bool TryRenameOverReaders(string source, string destination)
    {
        // FILE_RENAME_INFO: flags, a directory's handle, the length of the name, and the name.
        const int RenameInformation = 22, ReplaceIfExists = 1, PosixSemantics = 2;
        const uint Delete = 0x10000, Synchronize = 0x100000, WriteThrough = 0x80000000, NotLinkTarget = 0x200000;
        int lengthOffset = 2 * sizeof(nint), nameOffset = lengthOffset + sizeof(int);
        using SafeFileHandle file = CreateFileW(
            NativePath(source), Delete | Synchronize, ShareAll, 0, FileMode.Open, WriteThrough | NotLinkTarget, 0);
        if (file.IsInvalid) return false;
        ReadOnlySpan<byte> name = MemoryMarshal.AsBytes(NativePath(destination).AsSpan());
        byte[] information = new byte[nameOffset + name.Length + sizeof(int)];
        MemoryMarshal.Write(information, ReplaceIfExists | PosixSemantics);
        MemoryMarshal.Write(information.AsSpan(lengthOffset), name.Length);
        name.CopyTo(information.AsSpan(nameOffset));
        fixed (byte* start = information) return SetFileInformationByHandle(file, RenameInformation, start, information.Length) != 0;
    }

    // Other file systems can rename an open file, but not replace it.
    private static void MoveAsideAndReplace(string source, string destination)
    {
        string aside = $"{destination}.{Random.Shared.NextInt64()}.tmp";
        File.Move(destination, aside);
        try
        {
            File.Move(source, destination);
        }
        catch
        {
            File.Move(aside, destination);
            throw;
        }

        // It disappears when its last reader closes it.
        _ = DeleteFileW(NativePath(aside));
    }

    private void MoveEntries(string source, string destination)
    {
        string[] files = Directory.GetFiles(source, "*", SearchOption.AllDirectories);
        var moved = new Stack<string>();
        try
        {
            foreach (string name in files.Select(file => Path.GetRelativePath(source, file)))
            {
                Directory.CreateDirectory(Path.GetDirectoryName(Path.Combine(destination, name))!);
                Replace(Path.Combine(source, name), Path.Combine(destination, name));
                moved.Push(name);
            }
        }
        catch
        {
            foreach (string name in moved) Replace(Path.Combine(destination, name), Path.Combine(source, name));
            throw;
        }

        Directory.CreateDirectory(destination);
        DiscardDirectory(source);
    }

    [LibraryImport("kernel32", SetLastError = true, StringMarshalling = StringMarshalling.Utf16)]
    private static partial int GetDiskFreeSpaceExW(string directory, long* available, long* total, long* free);

    [LibraryImport("kernel32", StringMarshalling = StringMarshalling.Utf16)]
    private static partial SafeFileHandle CreateFileW(
        string path, uint access, FileShare share, nint security, FileMode mode, uint flags, nint template);

    [LibraryImport("kernel32")]
    private static partial int GetFileInformationByHandleEx(SafeFileHandle file, int kind, long* information, int length);

    [LibraryImport("kernel32")]
    private static partial int SetFileInformationByHandle(SafeFileHandle file, int kind, byte* information, int length);

    [LibraryImport("kernel32", StringMarshalling = StringMarshalling.Utf16)]
    private static partial int DeleteFileW(string path);
}
