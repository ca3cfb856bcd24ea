using System.Reflection;
using System.Runtime.InteropServices;
using System.Runtime.Intrinsics.X86;
using System.Text;
using Skein.Core.Memory;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Jobs.Benchmark;

/// <summary>The versions and the hardware that a bug report needs. Nothing in it identifies the machine or its user.</summary>
internal sealed record BenchmarkMachine(
    string? Skein, string? Libtorch, string Runtime, string System, string Processor, int Cores, long MemoryBytes,
    IReadOnlyList<string> Gpus, string? Nccl)
{
    private const int FirstBrandLeaf = unchecked((int)0x80000002), BrandLeaves = 3;

    public static BenchmarkMachine Describe(BenchmarkSetup setup) => new(
        typeof(BenchmarkMachine).Assembly.GetCustomAttribute<AssemblyInformationalVersionAttribute>()?.InformationalVersion,
        NativeLibTorch.Status.Version,
        RuntimeInformation.FrameworkDescription,
        RuntimeInformation.OSDescription,
        NameProcessor(),
        Environment.ProcessorCount,
        (long)HostMemory.Limit,
        [.. Enumerable.Range(0, setup.Gpus).Select(static gpu => GpuCard.Find(gpu) is null ? "unknown" : CudaRuntime.Describe(gpu))],
        setup.Backend == BenchmarkSetup.Nccl ? Training.Backends.Nccl.Nccl.Version() : null);

    private static string NameProcessor()
    {
        if (!X86Base.IsSupported) return $"{RuntimeInformation.ProcessArchitecture}";
        List<int> registers = [];
        for (int leaf = 0; leaf < BrandLeaves; leaf++)
        {
            (int eax, int ebx, int ecx, int edx) = X86Base.CpuId(FirstBrandLeaf + leaf, 0);
            registers.AddRange(eax, ebx, ecx, edx);
        }

        return Encoding.ASCII.GetString(MemoryMarshal.AsBytes(CollectionsMarshal.AsSpan(registers))).Trim('\0', ' ');
    }
}
