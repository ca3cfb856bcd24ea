using System.Globalization;

namespace Skein.EndToEnd.Platforms;

/// <summary>A program with a <c>DistributedLoop</c> that names no GPU but "cuda". Only <c>./test gpu</c> runs this class.</summary>
[Trait("Device", "Gpu")]
[Trait("Workers", "Cold")]
public sealed class GpuLoopTests
{
    [Theory]
    [InlineData("--strategy", "ddp")]
    [InlineData("--strategy", "sharded", "--backend", "nccl")]
    public async Task Each_rank_trains_on_its_own_GPU_with_the_losses_of_the_CPU(params string[] options)
    {
        Assert.SkipUnless(Environment.GetEnvironmentVariable("SKEIN_TEST_DEVICE") == "cuda", "./test gpu runs this class");

        string[] onCpu = await LaunchAsync([], "cpu");
        string[] onGpus = await LaunchAsync(options, "cuda");

        Assert.Equal(8, ReadLosses(onCpu).Length);
        Assert.Equal(ReadLosses(onCpu), ReadLosses(onGpus), static (cpu, gpu) => Math.Abs(cpu - gpu) < 1e-3 * cpu);
        Assert.Equal(8, onGpus.Count(static line => line.EndsWith("rank 1 uses cuda:1", StringComparison.Ordinal)));
    }

    private static double[] ReadLosses(string[] output) =>
    [
        .. output.SelectMany(static line => line.Split("loss ").Skip(1))
            .Select(static text => double.Parse(text, CultureInfo.InvariantCulture)),
    ];

    private static async Task<string[]> LaunchAsync(string[] options, string device)
    {
        string worker = Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll");
        string[] command = ["launch", "-n", "2", .. options, "--", "dotnet", worker, "loop-on", device];
        var (code, output, errors) = await SkeinProcess.RunAsync(command);
        Assert.True(code == 0, string.Join('\n', errors));
        return output;
    }
}
