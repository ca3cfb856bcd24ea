using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary><c>skein plan</c> for GPUs, which it models. The expected values are arithmetic on published shapes.</summary>
[Trait("Tier", "Full")]
[Collection(nameof(RunsAlone))]
public sealed class GpuClusterPlanTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-gpu-plan-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_step_takes_a_little_longer_than_its_matrix_products()
    {
        JsonElement report = await PlanAsync("--gpus 1 --memory 400GiB --context 1024 --batch-size 16 --optimizer adamw");

        // 7.5 billion weights multiply, at six operations for each token and 650 TFLOP/s.
        const double Products = 6 * 7.5e9 * 16 * 1024 / 650e12;
        Assert.InRange(report.GetProperty("plans")[0].GetProperty("step_seconds").GetDouble(), 1.2 * Products, 1.6 * Products);
        Assert.Equal("H200", report.GetProperty("modelled_gpu").GetString());
    }

    [Theory]
    [InlineData("--workers 8", "skein train …--workers 8 --backend nccl")]
    [InlineData("--nodes 1 --gpus 8", "skein train …--device cuda…--workers 8 --backend nccl")]
    [InlineData("--nodes 2 --gpus 4 --bandwidth 400Gbit", "skein submit slurm --nodes 2 -n 4 --gpus 4 -- skein train …--backend nccl")]
    public async Task The_best_command_has_the_hosts_and_the_backend(string hosts, string command)
    {
        JsonElement report = await PlanAsync($"{hosts} --device cuda --memory 80GiB --context 1024 --batch-size 64");

        MessageAssert.Names(command, report.GetProperty("command").GetString()!);
        Assert.Equal("nccl", report.GetProperty("training_plan").GetProperty("backend").GetString());
    }

    [Fact]
    public async Task Only_an_axis_that_leaves_its_host_waits_for_the_network()
    {
        const string Job = "--memory 400GiB --context 1024 --batch-size 8 --optimizer adamw --nodes 2 --gpus 4 --bandwidth";

        JsonElement slow = await PlanAsync($"{Job} 10Gbit");

        // Each of 4 GPUs sends 2 * (2 - 1) / 2 times its quarter of the gradients through the host's one link.
        const double Gradients = 4 * 8.03e9 / (10e9 / 8);
        Assert.InRange(FindSeconds("dp=2,pp=1,tp=4"), Gradients, 1.15 * Gradients);
        Assert.InRange(FindSeconds("dp=1,pp=2,tp=4"), 0, 1);

        double FindSeconds(string mesh) => slow.GetProperty("plans").EnumerateArray()
            .First(plan => plan.GetProperty("mesh").GetString() == mesh).GetProperty("step_seconds").GetDouble();
    }

    [Fact]
    public async Task Activations_are_recomputed_only_where_they_do_not_fit()
    {
        const string Job = "--gpus 8 --memory 80GiB --batch-size 8 --context";

        JsonElement shortSamples = await PlanAsync($"{Job} 1024");
        JsonElement longSamples = await PlanAsync($"{Job} 32768");

        Assert.DoesNotContain("--activation-checkpointing", shortSamples.GetProperty("command").GetString(), StringComparison.Ordinal);
        Assert.Contains("--activation-checkpointing", longSamples.GetProperty("command").GetString(), StringComparison.Ordinal);
    }

    [Fact]
    public async Task If_nothing_fits_the_advised_context_does()
    {
        const string Job = "--gpus 8 --memory 24GiB --batch-size 8 --context";
        var (code, _, errors) = await InProcess.RunAsync(ListArguments($"{Job} 65536"));

        JsonElement advised = await PlanAsync($"{Job} {Regex.Match(errors[^1], @"--context (\d+)").Groups[1]}");

        Assert.Equal(1, code);
        Assert.True(advised.GetProperty("plans")[0].GetProperty("fits").GetBoolean());
    }

    [Theory]
    [InlineData("--nodes 2 * --gpus 4 = 8, but --workers is 6…", "--nodes 2 --gpus 4 --workers 6")]
    [InlineData("--workers is 6…--nodes 4", "--nodes 4 --workers 6")]
    [InlineData("--gpus is 0…", "--gpus 0")]
    [InlineData("--gpus contradicts --device cpu…", "--gpus 2 --device cpu")]
    public Task Hosts_that_contradict_the_job_are_refused(string message, string options) =>
        InProcess.RefusesAsync(message, ["plan", "digits", .. options.Split(' ')]);

    private async Task<JsonElement> PlanAsync(string options)
    {
        var (code, output, errors) = await InProcess.RunAsync(ListArguments(options));
        Assert.True(code == 0, string.Join('\n', errors));
        return JsonElement.Parse(output[^1]);
    }

    private string[] ListArguments(string options)
    {
        string text = TaskSamples.Lines(folder, "text.txt", Enumerable.Range(0, 20_000).Select(static line => $"line {line} of it"));
        string config = TaskSamples.Lines(folder, "config.json",
        [
            """{"model_type": "llama", "hidden_size": 4096, "intermediate_size": 14336, "num_hidden_layers": 32, "vocab_size": 128256,""",
            """ "num_attention_heads": 32, "num_key_value_heads": 8, "tie_word_embeddings": false, "max_position_embeddings": 65536}""",
        ]);
        return ["plan", text, "--task", "language-model", "--tokenizer", "bytes", "--model", config, "--json", .. options.Split(' ')];
    }
}
