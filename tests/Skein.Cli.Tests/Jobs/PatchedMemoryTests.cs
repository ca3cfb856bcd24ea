using System.Reflection.Metadata;
using System.Reflection.PortableExecutable;
using System.Runtime.InteropServices;
using Skein.Cli.Doctor;
using Skein.TestKit;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>Patches stay within their objects, and leave no page writable.</summary>
[Collection(nameof(RunsAlone))]
[Trait("Kind", "Native")]
public sealed unsafe class PatchedMemoryTests
{
    public PatchedMemoryTests() => NativeLibTorch.Load();

    [Fact]
    public void TorchSharps_code_and_metadata_are_one_section_that_stays_read_only()
    {
        Assert.SkipWhen(OperatingSystem.IsMacOS(), "reads the protection of pages");
        using var file = new PEReader(File.OpenRead(typeof(Tensor).Assembly.Location));
        MetadataReader reader = file.GetMetadataReader();
        int[] bodies =
            [.. reader.MethodDefinitions.Select(method => reader.GetMethodDefinition(method).RelativeVirtualAddress).Except([0])];
        int metadataAddress = file.PEHeaders.CorHeader!.MetadataDirectory.RelativeVirtualAddress;
        Assert.True(bodies.Max() < metadataAddress);
        Assert.Equal(file.PEHeaders.GetContainingSectionIndex(bodies.Min()), file.PEHeaders.GetContainingSectionIndex(metadataAddress));

        Assert.True(typeof(Tensor).Assembly.TryGetRawMetadata(out byte* metadata, out int length));
        Assert.False(HasWritablePage((nint)metadata - (metadataAddress - bodies.Min()), (nint)metadata + length));
    }

    [Fact]
    public void Hooked_tables_keep_their_protection()
    {
        CppAbi? abi = NativePlatform.Current.Abi;
        Assert.SkipWhen(abi is null, "nothing is hooked here");
        if (OperatingSystem.IsLinux())
        {
            // Unlike the binding's, this library's imports are read-only once it is loaded.
            nint hardened = NativeLibrary.Load(Path.Combine(RuntimeEnvironment.GetRuntimeDirectory(), "libSystem.Native.so"));
            Assert.Equal(0, (nint)abi!.FindImport(hardened, new("getpid"), 0));
            return;
        }

        Patch.All.Single(static patch => patch.Name == "matmul-guard").Probe();
        ProcessMemory.Current.Start();
        var matmul = new NativeSymbol("?call@matmul@_ops@at@@SA?AVTensor@3@AEBV43@0@Z");
        var import = (nint)abi!.FindImport(NativeLibTorch.Binding, matmul, NativeLibTorch.FindExport(matmul));
        nint allocatorTable = *(nint*)CppAbi.Call(NativeLibTorch.FindExport(new("?GetCPUAllocator@c10@@YAPEAUAllocator@1@XZ")));
        Assert.NotEqual(0, import);
        Assert.False(HasWritablePage(import, import + 1));
        Assert.False(HasWritablePage(allocatorTable, allocatorTable + (4 * sizeof(nint))));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public void A_virtual_table_is_copied_with_its_own_size()
    {
        // As nm --print-size reports for the symbol.
        const int bytes = 160, header = 16;
        using var scope = NewDisposeScope();
        using var layer = nn.Embedding(2, 2);
        using Tensor locked = LockedTensor.Like(layer.weight!, "locked");
        layer.register_parameter("locked", nn.Parameter(locked));
        var handle = (SafeHandle)TorchSharpInternals.FindField(typeof(nn.Module), "handle").GetValue(layer)!;
        nint* table = *(nint**)handle.DangerousGetHandle();
        nint original = NativeLibTorch.FindExport(new("_ZTVN5torch2nn13EmbeddingImplE"));
        Assert.Equal((original, original + bytes), NativePlatform.Current.Abi!.FindBounds(*table));

        NativeCasts.Disable([layer]);

        Assert.NotEqual(original + header, *table);
        Assert.InRange(UsableSize(*table - header), bytes, bytes + 32);
        Assert.False(HasWritablePage(original, original + bytes));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public void The_fields_of_a_locked_tensor_lie_within_its_storage()
    {
        using Tensor tensor = empty(3);

        Assert.True(sizeof(LockedTensor.Storage) <= UsableSize((nint)TensorStorage.Find(tensor)));
    }

    private static bool HasWritablePage(nint start, nint end)
    {
        if (OperatingSystem.IsLinux())
        {
            return File.ReadLines("/proc/self/maps").Select(static line => line.Split(['-', ' '], 3))
                .Any(fields => fields[2][1] == 'w' && Convert.ToInt64(fields[0], 16) < end && Convert.ToInt64(fields[1], 16) > start);
        }

        // MEMORY_BASIC_INFORMATION as 32-bit words, and the four protections that allow writing.
        const int words = 12, protection = 9, writable = 0xCC;
        int* region = stackalloc int[words];
        for (nint page = start & -Environment.SystemPageSize; page < end; page += Environment.SystemPageSize)
        {
            Assert.NotEqual(0, VirtualQuery(page, region, words * sizeof(int)));
            if ((region[protection] & writable) != 0) return true;
        }

        return false;
    }

    [DllImport("libc", EntryPoint = "malloc_usable_size")]
    private static extern long UsableSize(nint block);

    [DllImport("kernel32")]
    private static extern nint VirtualQuery(nint address, int* region, nint bytes);
}
