using System.Globalization;

namespace Skein.EndToEnd.Platforms;

/// <summary>Programs that name no GPU but "cuda". Only <c>./test gpu</c> runs this class.</summary>
[Trait("Device", "Gpu")]
[Trait("Workers", "Cold")]
public sealed class GpuLoopTests : IDisposable
{
    private static readonly string Worker = Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll");

    private readonly DirectoryInfo folder;

    public GpuLoopTests()
    {
        Assert.SkipUnless(Environment.GetEnvironmentVariable("SKEIN_TEST_DEVICE") == "cuda", "./test gpu runs this class");
        folder = Directory.CreateTempSubdirectory("skein-gpu-loop-");
    }

    public void Dispose() => folder.Delete(recursive: true);

    [Theory]
    [InlineData("cuda", "--strategy", "ddp")]
    [InlineData("cuda", "--strategy", "sharded", "--backend", "nccl")]
    [InlineData("cuda:0", "--strategy", "ddp")]
    public async Task Each_rank_trains_on_its_own_GPU_with_the_losses_of_the_CPU(string device, params string[] options)
    {
        string[] onCpu = await LaunchAsync("-n", "2", "--", "dotnet", Worker, "loop-on", "cpu");
        string[] onGpus = await LaunchAsync(["-n", "2", .. options, "--", "dotnet", Worker, "loop-on", device]);

        Assert.Equal(8, ReadLosses(onCpu).Length);
        Assert.Equal(ReadLosses(onCpu), ReadLosses(onGpus), static (cpu, gpu) => Math.Abs(cpu - gpu) < 1e-3 * cpu);
        Assert.Equal(8, onGpus.Count(static line => line.EndsWith("rank 1 uses cuda:1", StringComparison.Ordinal)));
    }

    [Theory]
    [InlineData("host")]
    [InlineData("nccl", Traits = ["Smoke", "Gpu"])]
    public async Task A_programs_own_backward_pass_on_GPUs_gives_the_losses_of_Step_on_the_CPU(string backend)
    {
        string[] onCpu = await LaunchAsync("-n", "2", "--", "dotnet", Worker, "loop-on", "cpu");
        string[] onGpus = await LaunchAsync("-n", "2", "--backend", backend, "--", "dotnet", Worker, "own-steps-on", "cuda");

        Assert.Equal(8, ReadLosses(onCpu).Length);
        Assert.Equal(ReadLosses(onCpu), ReadLosses(onGpus), static (cpu, gpu) => Math.Abs(cpu - gpu) < 1e-3 * cpu);
    }

    [Theory]
    [InlineData("loop-on cuda", Traits = ["Smoke", "Gpu"])]
    [InlineData("trainer-on-gpu")]
    [Trait("Platform", "Linux")]
    public async Task Rank_allocates_only_on_its_own_GPU(string program)
    {
        string command = $"SIMULATED_GPU_PEAKS='{folder.FullName}'/$RANK exec dotnet '{Worker}' {program}";

        await LaunchAsync("-n", "2", "--", "sh", "-c", command);

        Assert.SkipWhen(folder.GetFiles() is [], "only the simulated GPUs record their allocations");
        foreach (string rank in (string[])["0", "1"])
        {
            // Each line has a device and its new peak.
            IEnumerable<string> devices = File.ReadLines(Path.Combine(folder.FullName, rank)).Select(static line => line.Split(' ')[0]);
            Assert.Equal([rank], devices.Distinct());
        }
    }

    [Theory]
    [InlineData("Nccl", "0")]
    [InlineData("Nccl", "3")]
    [InlineData("Nccl", "0", "--elastic", "2:2")]
    [InlineData("Nccl", "2", "--elastic", "2:2")]
    [InlineData("Nccl", "0", "--precision", "fp16-mixed")]
    [InlineData("Nccl", "3", "--precision", "bf16-mixed")]
    [InlineData("Host", "0", "--backend", "host")]
    [InlineData("Host", "0", "--emulate-latency", "1ms")]
    public async Task Two_models_use_nccl_where_it_applies_with_the_losses_of_the_CPU(string backend, string zero, params string[] options)
    {
        string[] precision = options is ["--precision", ..] ? options : [];
        string[] onCpu = await LaunchAsync(["-n", "2", .. precision, "--", "dotnet", Worker, "gan-on", "cpu", "0"]);
        string[] onGpus = await LaunchAsync(["-n", "2", .. options, "--", "dotnet", Worker, "gan-on", "cuda", zero]);

        // An elastic job may repeat a step.
        Assert.Equal(ReadLosses(onCpu), ReadLosses(onGpus.Distinct()), static (cpu, gpu) => Math.Abs(cpu - gpu) < 1e-3 * cpu);
        Assert.Equal(6, onCpu.Count(static line => line.Contains("Host loss", StringComparison.Ordinal)));
        Assert.All(onGpus, line => Assert.Contains($"{backend} loss", line));
    }

    [Fact]
    public async Task Failed_check_of_nccl_leaves_the_host_backend_with_a_note()
    {
        await using var job = SkeinProcess.Start(
            [("STAND_IN_NCCL_FAULT", "1:1")], "launch", "-n", "2", "--", "dotnet", Worker, "gan-on", "cuda", "0");

        Assert.Equal(0, await job.ExitAsync());
        Assert.SkipWhen(job.Output[0].Contains("Nccl", StringComparison.Ordinal), "only the stand-in for NCCL can fail on request");
        Assert.Equal(6, job.Output.Count(static line => line.Contains("Host loss", StringComparison.Ordinal)));
        Assert.Contains("NCCL has failed its check, so the GPUs exchange their tensors through host memory", Assert.Single(job.Errors));
    }

    [Fact]
    public async Task Program_on_the_CPU_may_have_more_ranks_than_GPUs()
    {
        await using var job = SkeinProcess.Start(
            [("CUDA_VISIBLE_DEVICES", "0,1")], "launch", "-n", "3", "--", "dotnet", Worker, "loop-on", "cpu");

        Assert.Equal(0, await job.ExitAsync());
        Assert.Equal(8, ReadLosses(job.Output).Length);
    }

    private static double[] ReadLosses(IEnumerable<string> output) =>
    [
        .. output.SelectMany(static line => line.Split("loss ").Skip(1))
            .Select(static text => double.Parse(text, CultureInfo.InvariantCulture)),
    ];

    private static async Task<string[]> LaunchAsync(params string[] arguments)
    {
        var (code, output, errors) = await SkeinProcess.RunAsync(["launch", .. arguments]);
        Assert.True(code == 0, string.Join('\n', errors));
        return output;
    }
}
