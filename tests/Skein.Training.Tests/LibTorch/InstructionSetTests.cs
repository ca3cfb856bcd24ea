using System.Runtime.InteropServices;
using System.Runtime.Intrinsics;
using Skein.Training.LibTorch;

namespace Skein.Training.Tests;

/// <summary>Both runtimes ignore an unknown switch, so a renamed one would leave the numeric tests on a single instruction set.</summary>
[Trait("Tier", "Full")]
[Trait("Kind", "Numeric")]
public sealed class InstructionSetTests
{
    [Fact]
    public unsafe void DotNet_and_LibTorch_use_the_chosen_instruction_set()
    {
        string? chosen = Environment.GetEnvironmentVariable("SKEIN_TEST_INSTRUCTIONS");
        Assert.SkipWhen(chosen is null, "./test platforms chooses the instruction sets");
        int bits = Vector512.IsHardwareAccelerated ? 512
            : Vector256.IsHardwareAccelerated ? 256
            : Vector128.IsHardwareAccelerated ? 128 : 0;

        // at::get_cpu_capability returns a std::string: four words, of which the first points to the characters.
        nint* capability = stackalloc nint[4];
        ((delegate* unmanaged<nint*, void>)NativeLibTorch.FindExport(new("_ZN2at18get_cpu_capabilityB5cxx11Ev")))(capability);

        string expected = chosen switch
        {
            "AVX-512" => "512 AVX512",
            "AVX2" => "256 AVX2",
            "SSE4.2" => "128 DEFAULT",
            _ => "0 DEFAULT",
        };
        Assert.Equal(expected, $"{bits} {Marshal.PtrToStringUTF8(capability[0])}");
    }
}
