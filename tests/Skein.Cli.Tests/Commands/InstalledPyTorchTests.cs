using Skein.Cli.Doctor;
using Skein.TestKit;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;

namespace Skein.Cli.Tests;

[Collection(nameof(RunsAlone))]
public sealed class InstalledPyTorchTests : IDisposable
{
    private readonly string root = Directory.CreateTempSubdirectory("skein-pytorch-").FullName;

    public void Dispose() => Directory.Delete(root, recursive: true);

    [Theory]
    [InlineData("2.9.1", false)]
    [InlineData("2.10.0", true)]
    [InlineData("2.11.0", true)]
    [InlineData("2.12.1", true)]
    [InlineData("2.13.0", false)]
    [InlineData("3.10.0", false)]
    public void Skein_loads_the_versions_from_2_10_to_2_12(string version, bool isAccepted) =>
        Assert.Equal(isAccepted, LibTorchVersions.Accepts(Version.Parse(version)));

    [Fact]
    public void CI_tests_the_newest_accepted_version() =>
        Assert.Contains($"libtorch={LibTorchVersions.Newest}.*", File.ReadAllText(Repository.PathOf(".ci/install")));

    [Theory]
    [InlineData("zsh", "export A='/my torch'; export B=/b")]
    [InlineData("fish", "set -gx A '/my torch'; set -gx B /b")]
    [InlineData("tcsh", "setenv A '/my torch'; setenv B /b")]
    [InlineData("powershell", "$env:A = '/my torch'; $env:B = '/b'")]
    public void Each_shell_gets_its_own_syntax(string shell, string line) =>
        Assert.Equal(line, ShellVariables.Assign(shell, [("A", "/my torch"), ("B", "/b")]));

    [Fact]
    [Trait("Platform", "Linux")]
    public void A_wheel_gets_the_line_that_uses_it()
    {
        string libraries = Install("site-packages/torch", minor: 11);

        Finding finding = LibraryChecks.AdvisePyTorch(InstalledPyTorch.Open(libraries)!);

        MessageAssert.Names("PyTorch 2.11.0", finding.Remedy!);
        Assert.Equal(ShellVariables.Assign(ShellVariables.UserShell, [("SKEIN_LIBTORCH", libraries)]), finding.Command);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public void A_version_that_is_too_new_is_named_and_gets_no_line()
    {
        Finding finding = LibraryChecks.AdvisePyTorch(InstalledPyTorch.Open(Install("torch", minor: 13))!);

        MessageAssert.Names("PyTorch 2.13.0…2.10 to 2.12", finding.Detail);
        Assert.Null(finding.Command);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public void The_links_of_a_conda_package_lead_to_the_environment_and_its_runtime()
    {
        string libraries = Install("environment", minor: 12);
        string runtime = Path.Combine(libraries, "libstdc++.so.6");
        File.WriteAllText(runtime, "");
        string links = Directory.CreateDirectory(Path.Combine(libraries, "python3.13/site-packages/torch/lib")).FullName;
        File.CreateSymbolicLink(Path.Combine(links, "libtorch_cuda.so"), "../../../../libtorch_cuda.so");

        InstalledPyTorch installed = InstalledPyTorch.Open(links)!;

        Assert.Equal(new(2, 12, 0), installed.Version);
        Assert.Equal([("SKEIN_LIBTORCH", libraries), ("LD_PRELOAD", runtime)], installed.ListVariables());
    }

    [Fact]
    public void A_CPU_build_is_not_offered()
    {
        File.WriteAllText(Path.Combine(root, NativePlatform.Current.FileName(NativePlatform.CpuLibrary)), "");
        Assert.Null(InstalledPyTorch.Open(root));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public void A_wheel_gets_the_builtins_of_NVRTC_from_the_package_beside_it()
    {
        string libraries = Install("torch", minor: 11);
        string package = Directory.CreateDirectory(Path.Combine(root, "nvidia/cu13/lib")).FullName;
        string builtins = Path.Combine(package, "libnvrtc-builtins.so.13.0");
        // Any shared library stands in for it.
        File.Copy(Path.Combine(Path.GetDirectoryName(typeof(object).Assembly.Location)!, "libSystem.Native.so"), builtins);

        WheelLibraries.Load(libraries);

        Assert.Contains(builtins, File.ReadAllText("/proc/self/maps"), StringComparison.Ordinal);
    }

    private string Install(string folder, int minor)
    {
        string headers = Directory.CreateDirectory(Path.Combine(root, folder, "include/torch/headeronly")).FullName;
        File.WriteAllLines(
            Path.Combine(headers, "version.h"),
            ["#define TORCH_VERSION_MAJOR 2", $"#define TORCH_VERSION_MINOR {minor}", "#define TORCH_VERSION_PATCH 0"]);
        string libraries = Directory.CreateDirectory(Path.Combine(root, folder, "lib")).FullName;
        File.WriteAllText(Path.Combine(libraries, "libtorch_cuda.so"), "");
        return libraries;
    }
}
