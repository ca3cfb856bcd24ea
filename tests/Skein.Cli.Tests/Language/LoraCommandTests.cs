using System.Text.Json;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary><c>--lora</c>, <c>--precision</c> and <c>--lr-schedule</c> in this process.</summary>
public sealed class LoraCommandTests : IDisposable
{
    private readonly JobFederation folder = new();

    public void Dispose() => folder.Dispose();

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task A_run_checkpoints_adapters_resumes_and_leaves_a_merged_model_that_exports()
    {
        (string whole, string run, string onnx) = (folder.PathOf("whole"), folder.PathOf("run"), folder.PathOf("model.onnx"));
        string[] train = "train digits --lora 4 --epochs 3 --precision fp16-mixed --lr-schedule cosine --warmup-steps 5".Split(' ');
        JsonElement expected = await JsonAsync([.. train, "--run-dir", whole]);
        await JsonAsync([.. train, "--run-dir", run, "--checkpoint-every", "20", "--max-steps", "20"]);
        string[] refusal = (await InProcess.RunAsync([.. train, "--run-dir", run, "--resume", "--seed", "1"])).Errors;
        Assert.Contains("another base model", refusal[^1], StringComparison.Ordinal);
        JsonElement resumed = await JsonAsync([.. train, "--run-dir", run, "--resume"]);
        await JsonAsync("export", run, "--output", onnx);

        Assert.Equal(20, resumed.GetProperty("resumed_from_step").GetInt32());
        Assert.Equal(expected.GetProperty("parameter_checksum").GetString(), resumed.GetProperty("parameter_checksum").GetString());
        Assert.Equal(1320, resumed.GetProperty("trainable_parameters").GetInt32());
        Checkpoint saved = Checkpoint.Open(new FolderStorage(Path.Combine(run, "checkpoints")));
        Assert.Equal(["0.lora.A", "0.lora.B", "2.lora.A", "2.lora.B"], saved.ModelNames.Order());
        double accuracy = resumed.GetProperty("test_accuracy").GetDouble();
        Assert.InRange(accuracy, 0.3, 1);
        foreach (string model in (string[])[run, onnx])
        {
            JsonElement metrics = (await JsonAsync("evaluate", model, "digits")).GetProperty("metrics");
            Assert.Equal(accuracy, metrics.GetProperty("accuracy").GetDouble(), 0.003);
        }
    }

    [Theory]
    [InlineData("--lora 0", "--lora is 0…")]
    [InlineData("--lora-alpha 4", "--lora-alpha needs --lora RANK")]
    [InlineData("--lora 2 --lora-targets ,", "--lora-targets is empty…")]
    [InlineData("--lora 2 --lora-targets query", "…'query' matches no layer…'0', '2'")]
    [InlineData("--lora 2 --sparsity 0.5", "--sparsity does not work with --lora…")]
    [InlineData("--lora 2 --workers 2 --strategy tensor", "--lora does not work with tensor parallelism…")]
    [InlineData("--precision fp16-mixed --workers 2 --strategy local-sgd", "--precision fp16-mixed …use bf16-mixed")]
    [InlineData("--precision fp16-mixed --workers 2 --compression int8", "--precision fp16-mixed …--compression…")]
    [InlineData("--lr-schedule step", "…'step'…cosine")]
    [InlineData("--decay-steps 9", "--decay-steps needs --lr-schedule…")]
    [InlineData("--lr-schedule linear --warmup-steps 9 --decay-steps 9", "--decay-steps is 9…")]
    public async Task Bad_options_are_refused_before_any_file_is_written(string options, string message)
    {
        await InProcess.RefusesAsync(message, ["train", "digits", .. options.Split(' '), "--run-dir", folder.PathOf("run")]);
        Assert.Empty(folder.Snapshot());
    }

    [Fact]
    public async Task Simulated_clients_exchange_only_adapters()
    {
        string[] simulate = ["federated", .. "simulate digits --clients 2 --rounds 1 --local-epochs 1 --workers 1".Split(' ')];
        JsonElement summary = await JsonAsync([.. simulate, "--lora", "4", "--run-dir", folder.PathOf("run")]);
        Assert.Equal(2 * 1320 * sizeof(float), summary.GetProperty("bytes_up").GetInt32());
        Assert.Equal(4 * (9610 - 1320) * sizeof(float), summary.GetProperty("bytes_saved_by_lora").GetDouble(), 1.0);
        JsonElement metrics = (await JsonAsync("evaluate", folder.PathOf("run"), "digits")).GetProperty("metrics");
        Assert.Equal(summary.GetProperty("test_accuracy").GetDouble(), metrics.GetProperty("accuracy").GetDouble(), 0.003);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_device_takes_its_adapters_and_its_base_from_the_coordinator()
    {
        Task<FederatedResult> server = await folder.StartAsync(new CoordinatorJob
        {
            Workload = Workload.Find("hospitals"),
            Rounds = 2,
            MinimumClients = 1,
            LocalEpochs = 1,
            Seed = 7,
            Lora = new LoraOptions { Rank = 2, Targets = ["0"] },
        });
        DeviceResult device = await (folder.Device("a", "") with { Data = null }).RunAsync().WaitAsync(JobFederation.Timeout);
        TrainSummary summary = (await server).Summary;
        Assert.Equal((2, summary.ParameterChecksum), (device.Rounds, device.ParameterChecksum));
        Assert.Equal(JobFederation.ChecksumOf(summary.RunDirectory), JobFederation.ChecksumOf(device.RunDirectory));
        Assert.InRange(summary.TrainableParameters!.Value, 1, summary.ParameterCount / 4);
    }

    private static async Task<JsonElement> JsonAsync(params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await InProcess.RunAsync([.. arguments, "--json"]);
        Assert.True(code == 0, string.Join('\n', errors));
        return JsonElement.Parse(output[^1]);
    }
}
