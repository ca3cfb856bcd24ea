using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Export;
using Skein.Federated;
using Skein.TestKit;
using Skein.Training;
using Skein.Workloads.Pretrained;

namespace Skein.Cli.Tests;

/// <summary>Federated LoRA on a pretrained BERT folder and the parties' own texts.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedBertTests : IDisposable
{
    private static readonly string Bert = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/bert");

    private readonly JobFederation federation = new();
    private readonly string data;
    private readonly DataSchema schema;

    public FederatedBertTests()
    {
        string[] card = ["the card is lost", "is the card late", "card", "the user lost the card"];
        string[] tea = ["the fox serves tea", "tea", "tea in the rain", "a dog asks the assistant in the rain"];
        File.WriteAllLines(
            data = federation.PathOf("texts.csv"),
            ["question,topic", .. Enumerable.Range(0, 20).SelectMany(row => new[] { $"{card[row % 4]},card", $"{tea[row % 4]},tea" })]);
        schema = DataSchema.Infer(Table.Open(data), new TableTask("topic"));
    }

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task A_simulation_is_reproducible_and_its_saved_model_has_the_same_loss()
    {
        var job = new SimulationJob
        {
            Data = data,
            TestData = data,
            Schema = schema,
            Model = Bert,
            Lora = new LoraOptions { Rank = 4 },
            Clients = 2,
            Rounds = 3,
            BatchSize = 8,
            LearningRate = 0.02,
            Workers = 2,
            RunDirectory = federation.PathOf("run"),
        };
        TrainSummary alone = (await (job with { Workers = 1 }).RunAsync()).Summary, summary = (await job.RunAsync()).Summary;

        Assert.Equal(alone.ParameterChecksum, summary.ParameterChecksum);
        Assert.True(summary.LossHistory[^1] < summary.LossHistory[0]);
        Assert.Equal(2 * 3 * sizeof(float) * summary.TrainableParameters, summary.BytesUp);
        Assert.True(File.Exists(federation.PathOf("run/model/adapter/adapter_model.safetensors")));
        string output = federation.PathOf("out.csv");
        Assert.Equal(0, (await InProcess.RunAsync("predict", job.RunDirectory, data, "--output", output)).ExitCode);
        double[] ofTea = Table.Open(output).Read(new ColumnSpec("probability_tea", ColumnKind.Number)).Single()[0].Numbers.ToArray();
        Assert.Equal(summary.TestLoss, ofTea.Select(static (tea, row) => -Math.Log(row % 2 == 1 ? tea : 1 - tea)).Average(), 1e-4);
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task An_export_is_measured_on_the_rows_that_a_simulation_with_a_schema_held_out()
    {
        string file = federation.PathOf("schema.json"), run = federation.PathOf("run");
        schema.Save(file);
        var spec = new JobSpec { Workload = data, Strategy = "federated", Schema = file, Model = Bert, Clients = 2, Rounds = 1 };
        await new JobRunner().RunAsync(spec with { RunDirectory = run });

        ModelExportResult result = await ModelExporter.ExportAsync(run, federation.PathOf("model.onnx"));

        // Two of the eight texts, each with its five copies.
        Assert.Equal(10, result.Rows);
    }

    [Fact]
    public async Task A_device_needs_its_own_copy_of_the_same_model()
    {
        Task<FederatedResult> server = await federation.StartAsync(new CoordinatorJob
        {
            Schema = schema,
            Model = Bert,
            Lora = new LoraOptions { Rank = 2 },
            Rounds = 2,
            MinimumClients = 1,
            Seed = 3,
        });
        DeviceJob device = federation.Device("a", data);
        await Assert.ThrowsAsync<UsageException>(() => device.RunAsync());
        string otherTokenizer = Copy("tokenizer.json", static bytes => [.. bytes, (byte)' ']);
        await Assert.ThrowsAsync<UsageException>(() => (device with { Model = otherTokenizer }).RunAsync());
        string otherWeights = Copy("model.safetensors", static bytes =>
        {
            // The lowest bit of an encoder weight.
            bytes[bytes.Length / 16 * 8] ^= 1;
            return bytes;
        });
        var error = await Assert.ThrowsAsync<FederatedException>(() => (device with { Model = otherWeights }).RunAsync());
        Assert.Contains("the values of", error.Message, StringComparison.Ordinal);

        string same = Copy("config.json", static bytes => bytes);
        DeviceResult result = await (device with { Model = same }).RunAsync().WaitAsync(JobFederation.Timeout);
        Assert.Equal((2, (await server).Summary.ParameterChecksum), (result.Rounds, result.ParameterChecksum));
        Assert.Equal(["card", "tea"], PretrainedModel.Open(result.ModelDirectory).Labels);
    }

    /// <summary>Copies the model, and changes one of its files.</summary>
    private string Copy(string changed, Func<byte[], byte[]> change)
    {
        string folder = Directory.CreateDirectory(federation.PathOf($"with-other-{changed}")).FullName;
        foreach (string file in Directory.GetFiles(Bert)) File.Copy(file, Path.Combine(folder, Path.GetFileName(file)));
        string path = Path.Combine(folder, changed);
        File.WriteAllBytes(path, change(File.ReadAllBytes(path)));
        return folder;
    }
}
