using Skein.Core.Files;
using Skein.Core.Notices;
using Skein.Training.Kernels;
using Skein.Training.Kernels.Cuda;
using Skein.Training.Kernels.Norms;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Tests.Devices;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>How kernels are compiled, cached and admitted.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
[Trait("Smoke", "Gpu")]
public sealed class KernelCheckTests
{
    private readonly SimulatedGpu gpu = new(0);

    public KernelCheckTests() => SimulatedGpu.SkipUnlessLoaded();

    public static TheoryData<string> Files =>
        [.. typeof(Trainer).Assembly.GetManifestResourceNames().Where(static name => name.EndsWith(".cu", StringComparison.Ordinal))];

    [Theory]
    [MemberData(nameof(Files))]
    public void The_real_compiler_accepts_each_file_for_old_and_new_cards(string file)
    {
        foreach (Version capability in (Version[])[new(7, 5), new(9, 0), new(12, 0)])
        {
            byte[] image = Nvrtc.OfLibTorch.Compile(new CudaSource(file, HalfTypes: 0b1011).ReadText(), capability);
            Assert.Equal("\u007FELF"u8, image.AsSpan(0, 4));
        }
    }

    [Fact]
    public void Compiled_code_is_cached_and_a_damaged_file_is_replaced()
    {
        var source = new CudaSource("gated.cu", HalfTypes: 1);
        byte[] image = source.Compile(Nvrtc.OfLibTorch, new Version(8, 9));
        FileInfo cached = new DirectoryInfo(UserCache.PathOf("kernels")).GetFiles()
            .Single(file => File.ReadAllBytes(file.FullName).EndsWith(image));
        var earlier = new DateTime(2020, 1, 1, 0, 0, 0, DateTimeKind.Utc);
        cached.LastWriteTimeUtc = earlier;

        Assert.Equal(image, source.Compile(Nvrtc.OfLibTorch, new Version(8, 9)));
        Assert.Equal(earlier, File.GetLastWriteTimeUtc(cached.FullName));

        File.WriteAllBytes(cached.FullName, File.ReadAllBytes(cached.FullName)[..^100]);
        Assert.Equal(image, source.Compile(Nvrtc.OfLibTorch, new Version(8, 9)));
        Assert.True(File.ReadAllBytes(cached.FullName).EndsWith(image));
    }

    [Fact]
    public void A_kernel_that_misses_its_reference_is_replaced_with_a_note()
    {
        using var scope = NewDisposeScope();
        NoticeLog.Begin();
        // No other test has this width, so its check has not run yet.
        Tensor[] inputs = [randn(40, 88), randn(88)];
        using IDisposable broken = SimulatedGpu.SkipBlocks(1);

        Formulas.AssertMatches(
            inputs, gpu.Device, static of => [new RmsNormOperator(0.01, false).Apply(of[0], of[1], isTraining: true)],
            static of => [Formulas.Normalize(of[0], of[1], 0.01)], 1e-5);

        Notice note = Assert.Single(NoticeLog.All);
        Assert.Equal(NoticeCode.UnusedKernel, note.Kind);
        Assert.Contains("RMSNorm on cuda:0", note.Text, StringComparison.Ordinal);
    }

    [Fact]
    public void A_check_draws_no_random_number_and_a_full_gpu_is_no_verdict()
    {
        using var scope = NewDisposeScope();
        var norm = new RmsNormOperator(0.01, false);
        Tensor input = ones(2, 120, device: gpu.Device), weight = ones(120, device: gpu.Device);
        Tensor generator = get_rng_state();

        gpu.FillAfter(0);
        Exception? error = Record.Exception(() => CudaRmsNorm.Suits(norm, input, weight, branch: null));
        gpu.FillAfter(-1);

        Assert.True(DeviceOutOfMemoryException.IsCauseOf(error!));
        Assert.True(CudaRmsNorm.Suits(norm, input, weight, branch: null));
        Assert.True(generator.Equals(get_rng_state()));
        using (FusedOperator.ExcludeGpus()) Assert.False(CudaRmsNorm.Suits(norm, input, weight, branch: null));
    }
}
