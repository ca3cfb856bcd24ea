using System.Runtime.InteropServices;
using System.Runtime.Intrinsics.X86;
using Skein.Core.Platform;

namespace Skein.Cli.Doctor;

/// <summary>Looks at the machine itself.</summary>
internal static class MachineChecks
{
    public static Finding Runtime() =>
        Finding.Ok(
            "runtime",
            $"{RuntimeInformation.FrameworkDescription} on {RuntimeInformation.OSDescription}, {RuntimeInformation.ProcessArchitecture}");

    public static Finding Processor()
    {
        (string Name, bool Has)[] features =
        [
            ("SSE4.2", Sse42.IsSupported), ("AVX2", Avx2.IsSupported), ("FMA", Fma.IsSupported), ("AVX-512", Avx512F.IsSupported),
            ("NEON", System.Runtime.Intrinsics.Arm.AdvSimd.IsSupported),
        ];
        var present = string.Join(", ", features.Where(feature => feature.Has).Select(feature => feature.Name));
        return Finding.Ok("cpu", $"{Environment.ProcessorCount} cores; {(present.Length > 0 ? present : "no SIMD extensions detected")}");
    }

    public static Finding? HugePages()
    {
        const string Name = "huge pages";
        if (SystemCounters.Current.HugePages is not var (text, file)) return null;
        return text.Contains("[always]", StringComparison.Ordinal) || text.Contains("[madvise]", StringComparison.Ordinal)
            ? Finding.Ok(Name, text)
            : Finding.Absent(Name, text, $"to reduce page faults, run as root: echo madvise > {file}");
    }
}
