using System.Reflection;
using System.Text.RegularExpressions;
using Skein.Cli.Doctor;
using Skein.TestKit;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;
using Skein.Workloads.Trees.Federated;

namespace Skein.Cli.Tests;

// Probes change settings of the whole process.
[Collection(nameof(RunsAlone))]
[Trait("Kind", "Native")]
public sealed partial class PatchTests
{
    public PatchTests() => NativeLibTorch.Load();

    [Fact]
    [Trait("Platform", "x64")]
    public void Every_probe_passes()
    {
        string[] unavailable = NativePlatform.Current.Abi is null ? ["native-casts", "tracer", "matmul-guard"] : [];

        Assert.All(
            Patch.All.Select(static patch => patch.Check()),
            finding => Assert.Equal(unavailable.Contains(finding.Name) ? FindingStatus.Absent : FindingStatus.Ok, finding.Status));
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Device", "Gpu")]
    [Trait("Needs", "Gpu")]
    public void The_probes_that_need_a_GPU_pass() => Assert.All(
        [GpuProbes.Allocator, GpuProbes.CudnnSwitches, GpuProbes.Recurrent, GpuProbes.Labels], static probe => Assert.Null(probe.Failure));

    [Fact]
    public void A_failed_probe_gives_its_cause_and_the_fallback()
    {
        Patch broken = Patch.All[0] with { Probe = static () => TorchSharpInternals.FindField(typeof(TorchSharp.Scalar), "renamed") };

        Finding finding = broken.Check();

        Assert.Equal(FindingStatus.Absent, finding.Status);
        MessageAssert.Names("Scalar.renamed…0.107.0", finding.Detail);
        Assert.EndsWith(broken.Fallback, finding.Remedy, StringComparison.Ordinal);
    }

    [Fact]
    public void The_security_page_explains_every_patch()
    {
        string page = File.ReadAllText(Repository.PathOf("docs/reference/security.md"));

        Assert.Equal(Patch.All.Select(static patch => patch.Name), RowName().Matches(page).Select(static row => row.Groups[1].Value));
    }

    [Fact]
    public void Another_version_of_TorchSharp_is_refused()
    {
        var later = new AssemblyName("TorchSharp, Version=0.107.1.0");

        MessageAssert.Names("0.107.1…0.107.0", Assert.Throws<NotSupportedException>(() => TorchSharpInternals.CheckVersion(later)).Message);
    }

    [Fact]
    public void A_roots_totals_are_found_in_either_order_and_other_messages_are_refused()
    {
        byte[] hessian = BitConverter.GetBytes(11.0), gradient = BitConverter.GetBytes(7.0);
        byte[] paddedRows = [4, 0, 0, 0, 9, 9, 9, 9];
        byte[] backwards = [.. hessian, .. gradient, .. paddedRows];
        byte[] forwards = [.. paddedRows, .. gradient, .. hessian];

        Assert.Equal(new RootMessage(Hessian: 0, Gradient: 8, Rows: 16), RootMessage.Recognize([backwards, new byte[200]]));
        Assert.Equal(new RootMessage(Hessian: 16, Gradient: 8, Rows: 0), RootMessage.Recognize([forwards]));
        Assert.Throws<NotSupportedException>(() => RootMessage.Recognize([[.. gradient, .. hessian, .. paddedRows]]));
        Assert.Throws<NotSupportedException>(() => RootMessage.Recognize([backwards, new byte[4]]));
        Assert.Throws<NotSupportedException>(() => RootMessage.Recognize([[.. backwards, .. paddedRows]]));
    }

    [GeneratedRegex(@"^\| `(.+?)` \|", RegexOptions.Multiline)]
    private static partial Regex RowName();
}
