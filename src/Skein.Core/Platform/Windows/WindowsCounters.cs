using System.Runtime.Versioning;

namespace Skein.Core.Platform.Windows;

[SupportedOSPlatform("windows")]
internal sealed unsafe partial class WindowsCounters : SystemCounters
{
    public override int CountPhysicalCores()
    {
        // Each core has a SYSTEM_LOGICAL_PROCESSOR_INFORMATION_EX, with its size and the mask of its processors at these offsets.
        const int OfCores = 0, SizeOffset = 4, MaskOffset = 32;
        const nint ThisProcess = -1;
        int length = 0;
        _ = GetLogicalProcessorInformationEx(OfCores, null, &length);
        byte[] records = new byte[length];
        fixed (byte* buffer = records)
        {
            if (GetLogicalProcessorInformationEx(OfCores, buffer, &length) == 0) return 0;
        }

        // The masks are those of one processor group. A process that is not restricted may run in all groups.
        ulong allowed, all;
        if (GetProcessAffinityMask(ThisProcess, &allowed, &all) == 0 || allowed == all) allowed = ulong.MaxValue;
        int cores = 0;
        for (int at = 0; at < length; at += BitConverter.ToInt32(records, at + SizeOffset))
        {
            if ((BitConverter.ToUInt64(records, at + MaskOffset) & allowed) != 0) cores++;
        }

        return cores;
    }

    [LibraryImport("kernel32")]
    private static partial int GetLogicalProcessorInformationEx(int relationship, byte* buffer, int* length);

    [LibraryImport("kernel32")]
    private static partial int GetProcessAffinityMask(nint process, ulong* ofProcess, ulong* ofSystem);
}
