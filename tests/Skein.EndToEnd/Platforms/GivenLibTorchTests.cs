using Skein.TestKit;
using Skein.Training.LibTorch;

namespace Skein.EndToEnd.Platforms;

/// <summary><c>SKEIN_LIBTORCH</c>, and <c>--device cuda</c> without a CUDA build.</summary>
[Trait("Workers", "Cold")]
public sealed class GivenLibTorchTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-libtorch-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task Libraries_are_loaded_from_the_lib_folder_of_an_unpacked_archive()
    {
        string libraries = Path.Combine(folder, "lib");
        Directory.CreateSymbolicLink(libraries, NativeLibTorch.Folder!);
        await using var process = SkeinProcess.Start([("SKEIN_LIBTORCH", folder)], "doctor");
        Assert.Equal(0, await process.ExitAsync());
        Assert.Contains(process.Output, line => line.Contains("CPU build from SKEIN_LIBTORCH") && line.Contains(libraries));
    }

    [Fact]
    public async Task Folder_without_LibTorch_is_refused_instead_of_ignored()
    {
        await using var process = SkeinProcess.StartIn(
            folder, "dotnet", [("SKEIN_LIBTORCH", folder)], SkeinProcess.Program, "train", "digits", "--workers", "2");
        Assert.Equal(2, await process.ExitAsync());
        Assert.Contains($"SKEIN_LIBTORCH is {folder}", Assert.Single(process.Errors));
        Assert.Empty(Directory.GetFileSystemEntries(folder));
    }

    [Theory]
    [InlineData("cuda", 1, "SKEIN_LIBTORCH")]
    [InlineData("tpu", 2, "tpu")]
    public async Task Missing_device_is_explained_in_one_line(string device, int code, string named)
    {
        string model = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/gpt2");
        await using var process =
            SkeinProcess.Start([("SKEIN_LIBTORCH", null)], "generate", model, "--prompt", "the", "--device", device);
        Assert.Equal(code, await process.ExitAsync());
        Assert.Contains(named, Assert.Single(process.Errors));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task Library_that_does_not_report_the_required_version_is_refused()
    {
        // Any shared library stands in for a LibTorch that is too old to report its version.
        File.CreateSymbolicLink(Path.Combine(folder, "libtorch_cpu.so"), Path.Combine(NativeLibTorch.Folder!, "libc10.so"));
        await using var process = SkeinProcess.Start([("SKEIN_LIBTORCH", folder)], "doctor");
        Assert.Equal(1, await process.ExitAsync());
        Assert.Contains(process.Output, static line => line.Contains("an older LibTorch") && line.Contains(LibTorchVersions.Range));
    }
}
