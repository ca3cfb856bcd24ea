using System.Runtime.Intrinsics.X86;

namespace Skein.Training.LibTorch;

/// <summary>This processor's instructions for products of bfloat16.</summary>
internal static class BFloat16Support
{
    public static bool HasAvx512 { get; } = Avx512F.IsSupported && (X86Base.CpuId(7, 1).Eax & (1 << 5)) != 0;

    public static bool HasAmx { get; } = Avx512F.IsSupported && (X86Base.CpuId(7, 0).Edx & (1 << 22)) != 0;

    /// <summary>The name of the fastest that it has; null if it has none.</summary>
    public static string? Name => HasAmx ? "AMX" : HasAvx512 ? "AVX512-BF16" : null;
}
