namespace Skein.Core.Platform.Linux;

/// <summary>Linux's Landlock, with which a thread gives up its own right to change files. It needs no privileges.</summary>
internal static unsafe partial class Landlock
{
    // The numbers are the same on all architectures.
    private const int CreateRuleset = 444, AddRule = 445, RestrictSelf = 446;
    private const int AskForVersion = 1, PathBeneath = 1, SetNoNewPrivileges = 38, PathOnly = 0x200000;

    // Writing to a file; and removing, creating and moving entries of every kind.
    private const ulong Changes = 0x3FF2;
    private const ulong Truncation = 0x4000;

    /// <summary>The folders to which a GPU's driver and the runtime write.</summary>
    public static IReadOnlyList<string> FoldersOfDrivers { get; } = ["/dev", "/proc"];

    /// <summary>
    /// Confines the writes of the calling thread, and of the threads and processes that it starts, to some folders. That also holds for a
    /// write through a symbolic link. Returns false, and changes nothing, if the system cannot do that.
    /// </summary>
    /// <param name="folders">The writable folders. Missing ones are ignored.</param>
    public static bool TryConfineWrites(IEnumerable<string> folders)
    {
        // Version 1 (before Linux 5.19) forbids every move between two folders.
        nint version = HostSystem.IsLinux ? syscall(CreateRuleset, 0, 0, AskForVersion, 0) : 0;
        if (version < 2) return false;
        ulong access = version > 2 ? Changes | Truncation : Changes;
        int ruleset = (int)syscall(CreateRuleset, (nint)(&access), sizeof(ulong), 0, 0);
        if (ruleset < 0) return false;

        foreach (string folder in folders) Allow(ruleset, folder, access);
        bool isConfined = prctl(SetNoNewPrivileges, 1, 0, 0, 0) == 0 && syscall(RestrictSelf, ruleset, 0, 0, 0) == 0;
        _ = close(ruleset);
        return isConfined;
    }

    private static void Allow(int ruleset, string folder, ulong access)
    {
        var rule = new PathRule(access, open(folder, PathOnly));
        if (rule.Folder < 0) return;
        _ = syscall(AddRule, ruleset, PathBeneath, (nint)(&rule), 0);
        _ = close(rule.Folder);
    }

    [LibraryImport("libc")]
    private static partial nint syscall(nint number, nint first, nint second, nint third, nint fourth);

    [LibraryImport("libc")]
    private static partial int prctl(int option, nint first, nint second, nint third, nint fourth);

    [LibraryImport("libc", StringMarshalling = StringMarshalling.Utf8)]
    private static partial int open(string path, int flags);

    [LibraryImport("libc")]
    private static partial int close(int descriptor);

    [StructLayout(LayoutKind.Sequential, Pack = 4)]
    private readonly record struct PathRule(ulong Access, int Folder);
}
