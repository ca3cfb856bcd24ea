using System.IO.MemoryMappedFiles;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;

namespace Skein.Training.Tests;

public sealed class NativePlatformTests
{
    [Theory]
    [InlineData(false)]
    [InlineData(true, Traits = ["Platform", "Unix"])]
    public unsafe void Overwriting_a_shared_read_only_mapping_changes_memory_and_not_the_file(bool asOnMac)
    {
        int page = Environment.SystemPageSize;
        byte[] original = new byte[3 * page];
        new Random(1).NextBytes(original);
        using var file = File.Create(Path.GetTempFileName(), 0, FileOptions.DeleteOnClose);
        file.Write(original);
        using var mapping = MemoryMappedFile.CreateFromFile(file, null, 0, MemoryMappedFileAccess.Read, HandleInheritability.None, true);
        using MemoryMappedViewAccessor view = mapping.CreateViewAccessor(0, 0, MemoryMappedFileAccess.Read);
        var start = (byte*)view.SafeMemoryMappedViewHandle.DangerousGetHandle();

        // Across the boundary between two pages.
        (asOnMac ? new MacPlatform() : NativePlatform.Current).Overwrite(start + page - 2, [1, 2, 3, 4]);

        Assert.Equal([.. original[..(page - 2)], 1, 2, 3, 4, .. original[(page + 2)..]], new Span<byte>(start, 3 * page).ToArray());
        byte[] stored = new byte[original.Length];
        RandomAccess.Read(file.SafeFileHandle, stored, 0);
        Assert.Equal(original, stored);
    }

    [Theory]
    [InlineData(false, false, true, true)]
    [InlineData(false, true, true, false)]
    [InlineData(true, false, false, true)]
    [InlineData(true, true, false, false)]
    public void Remedy_for_a_missing_gpu_names_only_the_missing_parts(bool isCudaBuild, bool hasDriver, bool namesBuild, bool namesDriver)
    {
        string remedy = CudaProblem.Describe(isCudaBuild, hasDriver, visible: null, build: null).Remedy;
        Assert.Equal((namesBuild, namesDriver), (remedy.Contains("SKEIN_LIBTORCH"), remedy.Contains("install an NVIDIA driver")));
    }
}
