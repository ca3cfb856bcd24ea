using System.Text;
using System.Text.Json;
using Skein.Collectives;
using Skein.ParameterServer;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Recording;
using Skein.Training.Telemetry;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The recorder that a launcher's run directory adds to a program's trainers. Each epoch has five steps.</summary>
public sealed class ProgramRecorderTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-program-").FullName;
    private readonly InMemoryDataset data = new(arange(80, float32).reshape(40, 2) / 80, ones(40, 1));
    private readonly nn.Module<Tensor, Tensor> model = nn.Linear(2, 1);

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private JsonElement[] Lines => [.. File.ReadLines(PathOf("metrics.jsonl")).Select(static line => JsonElement.Parse(line))];

    private IEnumerable<int> Steps => Lines.Select(static line => line.GetProperty("step").GetInt32());

    public void Dispose()
    {
        data.Dispose();
        model.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Fact]
    public async Task Several_fits_and_trainers_form_one_run()
    {
        List<float> losses = [];
        EvaluationReport evaluation;
        using (ProgramRecorder recorder = Recorder())
        {
            Trainer first = Create(recorder), second = Create(recorder);
            foreach (Trainer trainer in (Trainer[])[first, first, second, first])
            {
                losses.AddRange((await trainer.FitAsync(data, 1, Token)).LossHistory);
            }

            recorder.AddEvaluation(model, evaluation = await first.EvaluateAsync(data, Token));
        }

        Assert.Equal(Enumerable.Range(1, 20), Steps);
        Assert.Equal(losses, Lines.Select(static line => line.GetProperty("loss").GetSingle()));
        JsonElement summary = Read("summary.json");
        Assert.Equal((20, evaluation.Loss), (summary.GetProperty("steps").GetInt32(), summary.GetProperty("test_loss").GetDouble()));
        Assert.Single(File.ReadLines(PathOf("membership.jsonl")));
        Assert.Equal("skein-model", Read("model/model.json").GetProperty("format").GetString());
        using var loaded = nn.Linear(2, 1);
        SafeTensors.Load(PathOf("model/model.safetensors"), loaded);
        Assert.Equal(ParameterChecksum.Of(model), ParameterChecksum.Of(loaded));
    }

    [Fact]
    public async Task A_resumed_run_keeps_its_lines_and_a_new_run_replaces_them()
    {
        var saving = new CheckpointOptions(new FolderStorage(PathOf("checkpoints"))) { EverySteps = 5, IsSynchronous = true };
        using (ProgramRecorder recorder = Recorder())
        {
            Trainer crashing = Create(recorder, static step => Assert.NotEqual(8, step.Step), saving);
            await Assert.ThrowsAnyAsync<Exception>(() => crashing.FitAsync(data, 2, Token));
        }

        Assert.False(File.Exists(PathOf("summary.json")));
        using (ProgramRecorder recorder = Recorder()) await Create(recorder, null, saving with { Resume = true }).FitAsync(data, 2, Token);
        Assert.Equal([.. Enumerable.Range(1, 8), .. Enumerable.Range(6, 5)], Steps);
        using (ProgramRecorder recorder = Recorder()) await Create(recorder).FitAsync(data, 1, Token);
        Assert.Equal(Enumerable.Range(1, 5), Steps);
    }

    [Fact]
    public async Task Custom_metrics_reach_the_lines_and_TensorBoard_without_replacing_standard_fields()
    {
        using (ProgramRecorder recorder = Recorder())
        {
            Trainer trainer = Create(recorder);
            trainer.Log("kl \"größe\"", 0.5);
            trainer.Log("step", -1);
            await trainer.FitAsync(data, 1, Token);
        }

        Assert.Equal((0.5, -1), (Lines[0].GetProperty("kl \"größe\"").GetDouble(), Lines[0].GetProperty("custom_step").GetDouble()));
        string events = Assert.Single(Directory.GetFiles(directory, "events.out.tfevents.*"));
        Assert.Contains("kl \"größe\"", await File.ReadAllTextAsync(events, Encoding.UTF8, Token), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("metrics.jsonl", FileShare.None)]
    [InlineData("metrics.jsonl", FileShare.ReadWrite)]
    [InlineData("rank-0.metrics.jsonl", FileShare.ReadWrite)]
    public async Task A_program_with_its_own_step_log_has_each_line_once(string name, FileShare share)
    {
        using (ProgramRecorder recorder = Recorder())
        using (var file = new FileStream(PathOf(name), FileMode.Create, FileAccess.Write, share))
        {
            await Create(recorder, new StepLog(file).Add).FitAsync(data, 2, Token);
        }

        string written = Assert.Single(Directory.GetFiles(directory, "*metrics.jsonl"));
        Assert.Equal(
            Enumerable.Range(1, 10), File.ReadLines(written).Select(static line => JsonElement.Parse(line).GetProperty("step").GetInt32()));
    }

    [Fact]
    public async Task A_programs_own_files_are_left_alone()
    {
        string[] names = ["config.json", "summary.json", "model/model.safetensors"];
        Directory.CreateDirectory(PathOf("model"));
        foreach (string name in names) await File.WriteAllTextAsync(PathOf(name), "{\"mine\":1}", Token);
        using (ProgramRecorder recorder = Recorder())
        {
            await Create(recorder, step => File.AppendAllText(PathOf("metrics.jsonl"), $"{{\"step\":{step.Step}}}\n"))
                .FitAsync(data, 1, Token);
        }

        Assert.All(names, name => Assert.Equal("{\"mine\":1}", File.ReadAllText(PathOf(name))));
        Assert.Equal(Enumerable.Range(1, 5), Steps);
    }

    [Theory]
    [InlineData(2, 1, 1)]
    [InlineData(1, 2, 1)]
    [InlineData(1, 1, 2)]
    [InlineData(2, 2, 1)]
    [Trait("Tier", "Full")]
    public async Task A_sharded_model_is_gathered_and_saved(int replicas, int stages, int tensors)
    {
        string checksum = await TrainShardedAsync(new MeshShape(replicas, stages, tensors));

        using nn.Module<Tensor, Tensor> loaded = Models.Mlp(seed: 9);
        SafeTensors.Load(PathOf("model/model.safetensors"), loaded);
        Assert.Equal(checksum, ParameterChecksum.Of(loaded));
        Assert.Equal(checksum, Read("summary.json").GetProperty("parameter_checksum").GetString());
        Assert.Equal((21 * 32) + (33 * 16) + (17 * 5), Read("summary.json").GetProperty("parameter_count").GetInt32());
    }

    [Fact]
    public async Task Ranks_stay_in_step_if_a_sharded_model_cannot_be_written()
    {
        await File.WriteAllTextAsync(PathOf("model"), "mine", Token);
        await TrainShardedAsync(new MeshShape(2));
        Assert.Equal("mine", await File.ReadAllTextAsync(PathOf("model"), Token));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_remote_embedding_table_is_saved_with_all_its_rows()
    {
        // Two full pulls and a partial one.
        const int Rows = 5000, Dimension = 512;
        await using TestServers servers = await TestServers.StartAsync(new JobSettings { Servers = 2, Workers = 1, TimeoutSeconds = 60 });
        await using ParameterServerStrategy strategy = await ParameterServerStrategy.JoinAsync(servers.Options(0), Token);
        using var table = new RemoteEmbedding(new EmbeddingSpec("users", Rows, Dimension, 1));
        using var ranker = Models.Seeded(1, () => nn.Sequential(("users", table), ("head", nn.Linear(Dimension, 1))));
        using var ratings = new InMemoryDataset(arange(0, Rows, 125), ones(40, 1));
        using (ProgramRecorder recorder = Recorder())
        {
            await new Trainer(ranker, static parameters => optim.SGD(parameters, 0.001), static (a, b) => nn.functional.mse_loss(a, b))
            {
                Strategy = strategy,
                BatchSize = 8,
                Callbacks = [recorder],
            }.FitAsync(ratings, 1, Token);
        }

        using var scope = NewDisposeScope();
        table.eval();
        Tensor saved = SafeTensors.Read(PathOf("model/model.safetensors"), static name => name == "users.weight").Single().Value;
        Assert.True(saved.equal(table.call(arange(Rows))).all().item<bool>());
    }

    private async Task<string> TrainShardedAsync(MeshShape shape) => (await RankThreads.Run(shape.WorldSize, async group =>
    {
        await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, shape);
        using nn.Module<Tensor, Tensor> mlp = Models.Mlp();
        using InMemoryDataset samples = Models.Data();
        using Strategy strategy = MeshStrategy.Create(mesh, mlp, new MeshOptions
        {
            Sharded = shape[MeshShape.Data] > 1 ? new() : null,
            Tensor = shape[MeshShape.Tensor] > 1 ? TensorParallelPlan.Mlp(mlp) : null,
        });
        using var recorder = new ProgramRecorder(directory, new ProcessGroupOptions { Rank = group.Rank, WorldSize = group.WorldSize });
        var trainer = new Trainer(mlp, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = 48,
            Callbacks = [recorder],
        };
        await trainer.FitAsync(samples, 1);
        await trainer.FitAsync(samples, 1);
        return ParameterChecksum.Agree(strategy, mlp);
    }))[0];

    private ProgramRecorder Recorder() => new(directory, new ProcessGroupOptions { Rank = 0, WorldSize = 1 });

    private Trainer Create(ProgramRecorder recorder, Action<StepInfo>? completed = null, CheckpointOptions? checkpoints = null) =>
        new(model, static parameters => optim.SGD(parameters, 0.01), static (output, labels) => nn.functional.mse_loss(output, labels))
        {
            BatchSize = 8,
            Callbacks = [recorder],
            StepCompleted = completed,
            Checkpoints = checkpoints,
        };

    private string PathOf(string name) => Path.Combine(directory, name);

    private JsonElement Read(string name) => JsonElement.Parse(File.ReadAllText(PathOf(name)));
}
