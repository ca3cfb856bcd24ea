namespace Skein.Core.Platform.Posix;

internal sealed unsafe partial class MacCounters : SystemCounters
{
    // Level 0 has the fastest cores.
    public override int CountPhysicalCores() => ReadNumber("hw.perflevel0.physicalcpu") ?? ReadNumber("hw.physicalcpu") ?? 0;

    private static int? ReadNumber(string name)
    {
        int number = 0;
        nuint length = sizeof(int);
        return sysctlbyname(name, &number, &length, null, 0) == 0 ? number : null;
    }

    [LibraryImport("libc", StringMarshalling = StringMarshalling.Utf8)]
    private static partial int sysctlbyname(string name, int* value, nuint* length, void* newValue, nuint newLength);
}
