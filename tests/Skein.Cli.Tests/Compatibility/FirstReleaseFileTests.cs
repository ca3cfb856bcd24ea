using System.Runtime.InteropServices;
using System.Text.Json;
using Skein.Collectives;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>The three formats of release 3c5282c open, and no other file in a checkpoint folder goes unmentioned.</summary>
public sealed class FirstReleaseFileTests : IDisposable
{
    private static readonly string Stored = Path.Combine(ReleaseScenario.Root, "3c5282c/data");

    private readonly string directory = Directory.CreateTempSubdirectory("skein-first-release-").FullName;

    private string Saved => Directory.CreateDirectory(Path.Combine(directory, "saved")).FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Server_checkpoints_resume_with_the_accuracy_that_the_release_reached()
    {
        Copy("ps-checkpoints");
        JsonElement same = await ResumeAsync("digits", "--max-steps", "100");
        Assert.Equal(100, same.GetProperty("resumed_from_step").GetInt64());
        Assert.Equal(0.939, same.GetProperty("test_accuracy").GetDouble(), 0.0005);

        JsonElement further = await ResumeAsync("digits", "--max-steps", "105");
        double[] losses = further.GetProperty("loss_history").Deserialize<double[]>()!;
        Assert.Equal(5, losses.Length);
        Assert.All(losses, static loss => Assert.InRange(loss, 0, 0.5));
        Assert.Equal(File.ReadAllBytes($"{Stored}/ps-checkpoints/shard-0.ckpt"), File.ReadAllBytes($"{Saved}/shard-0.ckpt"));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Server_checkpoints_bring_the_state_of_their_optimizer()
    {
        using var scenario = new ReleaseScenario("3c5282c/server-shards");
        Copy(scenario.PathOf("saved"));
        JsonElement result = await ResumeAsync("digits", "--optimizer", "adam", "--learning-rate", "0.01", "--max-steps", "8");
        double uninterrupted = scenario.Commands.Single().Output.GetProperty("test_loss").GetDouble();
        Assert.Equal(uninterrupted, result.GetProperty("test_loss").GetDouble(), 1e-5);
    }

    [Theory]
    [InlineData("ps-checkpoints", "hospitals", "", "shard-")]
    [InlineData("ps-checkpoints", "digits", "truncate shard-1.ckpt", "shard-1.ckpt")]
    [InlineData("ps-checkpoints", "digits", "delete shard-1.ckpt", "model.0.bias")]
    [InlineData("ps-checkpoints", "digits", "raise shard-1.ckpt", "version 9")]
    [InlineData("sharded-save", "digits", "", "0.weight")]
    [InlineData("sharded-save", "digits", "delete checkpoint.json", "checkpoint.json")]
    [InlineData("sharded-save", "digits", "truncate part-0-of-2.bin", "part-0-of-2.bin")]
    [Trait("Tier", "Full")]
    public async Task Files_that_do_not_fit_are_refused_and_nothing_is_written(string folder, string workload, string damage, string named)
    {
        Copy(folder);
        if (damage.Split(' ') is [var how, var file])
        {
            byte[] content = File.ReadAllBytes($"{Saved}/{file}");
            if (how == "delete") File.Delete($"{Saved}/{file}");
            else File.WriteAllBytes($"{Saved}/{file}", how == "raise" ? [.. content[..4], 9, .. content[5..]] : content[..1000]);
        }

        string[] before = Directory.GetFileSystemEntries(Saved);
        (int code, _, string[] errors) = await TrainAsync(workload);
        Assert.NotEqual(0, code);
        Assert.Contains(named, errors[^1], StringComparison.Ordinal);
        Assert.Equal(before, Directory.GetFileSystemEntries(Saved));
    }

    [Theory]
    [InlineData("compression-rank-0.bin", true)]
    [InlineData("model.pt", true)]
    [InlineData("step-00000003/weights.pth", true)]
    [InlineData("notes.txt", false)]
    [InlineData("step-3/index.json", false)]
    public async Task Other_files_are_named_and_those_that_look_like_saved_state_stop_a_resume(string file, bool isRefused)
    {
        Directory.CreateDirectory(Path.GetDirectoryName($"{Saved}/{file}")!);
        File.WriteAllText($"{Saved}/{file}", "something");
        (int code, _, string[] errors) = await TrainAsync("hospitals", "--max-steps", "1");
        Assert.Equal(isRefused, code != 0);
        Assert.Contains(errors, line => line.Contains(file.Split('/')[0], StringComparison.Ordinal));
    }

    [Theory]
    [InlineData("list")]
    [InlineData("inspect")]
    [InlineData("verify")]
    public async Task Checkpoint_commands_name_the_files_of_the_release_and_how_to_migrate_them(string command)
    {
        (int code, _, string[] errors) = await InProcess.RunAsync("checkpoint", command, $"{Stored}/ps-checkpoints");
        Assert.NotEqual(0, code);
        Assert.Contains(errors, static line => line.Contains("shard-0.ckpt") && line.Contains("--resume"));
    }

    [Fact]
    public async Task A_trainer_resumes_from_a_sharded_save_with_the_weights_that_the_release_had()
    {
        Copy("sharded-save");
        using var model = Model();
        using var data = new InMemoryDataset(zeros(64, 64), zeros(64, int64));
        var trainer = new Trainer(model, optim.AdamW(model.parameters(), 0), Loss) { Checkpoints = new(Saved) { Resume = true } };
        await trainer.FitAsync(data, epochs: 30, TestContext.Current.CancellationToken);

        // One epoch of the 1,437 digits in batches of 64.
        Assert.Equal(23, trainer.ResumedFromStep);
        AssertReleasedWeights(model.named_parameters().Select(static entry => (entry.name, (Tensor)entry.parameter)));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_sharded_save_loads_with_the_same_optimizer_state_on_as_many_ranks_and_on_others()
    {
        float[] direct = NextWeights(2), byName = NextWeights(3);
        Assert.Equal(direct, byName, static (first, second) => Math.Abs(first - second) < 1e-6);

        static float[] NextWeights(int ranks)
        {
            float[] weights = [];
            Ranks.Run(ranks, TransportKind.Tcp, group =>
            {
                using var model = Model();
                using var strategy = new ShardedDataParallel(group);
                using var optimizer = optim.AdamW(strategy.OptimizedParameters(model), 0.01);
                strategy.Load($"{Stored}/sharded-save", optimizer);
                AssertReleasedWeights(strategy.FullParameters(model));
                Loss(model.call(ones(1, 64)), zeros(1, int64)).backward();
                strategy.Step(optimizer);
                weights = [.. strategy.FullParameters(model).SelectMany(static entry => entry.Value.data<float>().ToArray())];
            });
            return weights;
        }
    }

    [Fact]
    public void Compression_state_loads_with_the_residuals_of_the_file() => Ranks.Run(2, TransportKind.Tcp, group =>
    {
        using var model = Model();
        var compression = new CompressionOptions { Rules = CompressionRules.Parse("topk:0.1") };
        using var strategy = new DataParallel(group, new DataParallelOptions { Compression = compression });
        strategy.Attach(model);
        byte[] file = File.ReadAllBytes($"{Stored}/compression-rank-{group.Rank}.bin");

        Assert.Throws<InvalidDataException>(() => strategy.LoadCompression(new MemoryStream(file[..^1])));
        Assert.All(Residual("2.bias"), static value => Assert.Equal(0, value));

        strategy.LoadCompression(new MemoryStream(file));
        // The parameters are in reverse order, each padded to 16 values, after a header of 21 bytes.
        float[] stored = MemoryMarshal.Cast<byte, float>(file.AsSpan(21)).ToArray();
        Assert.Equal(stored[..10], Residual("2.bias"));
        Assert.Equal(stored[^1024..], Residual("0.weight"));

        float[] Residual(string name) =>
            strategy.State(model).Single(part => part.Name == $"strategy.compression.residual.{name}").Value.data<float>().ToArray();
    });

    // The release saved each method's state after 10 steps, took two more, and printed the first weights.
    [Theory]
    [InlineData("topk:0.25")]
    [InlineData("randomk:0.25")]
    [InlineData("powersgd:2")]
    [InlineData("int8")]
    [InlineData("signsgd")]
    [InlineData("qsgd:4")]
    [InlineData("bf16")]
    public void Training_continues_from_compression_state_as_it_did_in_the_release(string method) =>
        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            string saved = $"{Stored}/compression/{method.Split(':')[0]}";
            using var model = nn.Sequential(nn.Linear(16, 16), nn.Tanh(), nn.Linear(16, 16));
            using var optimizer = optim.SGD(model.parameters(), 0.5);
            var compression = new CompressionOptions { Rules = CompressionRules.Parse(method) };
            using var strategy = new DataParallel(group, new DataParallelOptions { Compression = compression });
            strategy.Attach(model);
            model.load($"{saved}.dat");
            using FileStream state = File.OpenRead($"{saved}-{group.Rank}.bin");
            strategy.LoadCompression(state);

            for (int step = 10; step < 12; step++)
            {
                using var scope = NewDisposeScope();
                Tensor features = (arange(128, float32).reshape(8, 16) * (1 + step + (0.37 * group.Rank))).sin();
                optimizer.zero_grad();
                nn.functional.mse_loss(model.call(features), features.flip(1)).backward();
                strategy.Step(optimizer);
            }

            string line = File.ReadLines($"{Stored}/compression/continued.txt").Single(printed => printed.StartsWith($"{method} "));
            float[] released = Array.ConvertAll(line.Split(' ')[1..], float.Parse);
            IEnumerable<float> weights = model.parameters().First().data<float>().Take(released.Length);
            Assert.Equal(released, weights, static (then, now) => Math.Abs(then - now) < 1e-5);
        });

    [Theory]
    [InlineData("topk:0.1")]
    [InlineData("int8")]
    [InlineData("powersgd:2")]
    public void Saved_compression_state_gives_the_next_gradients_of_an_uninterrupted_run(string method) =>
        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            var options = new DataParallelOptions { Compression = new CompressionOptions { Rules = CompressionRules.Parse(method) } };
            using var model = Model();
            using var frozen = optim.SGD(model.parameters(), 0);
            using DataParallel first = new(group, options), second = new(group, options);
            first.Attach(model);
            second.Attach(model);
            Gradients(first, 1);
            using MemoryStream state = WriteVersion2(method, first.State(model));
            second.LoadCompression(state);
            Assert.Equal(Gradients(first, 2), Gradients(second, 2));

            float[] Gradients(DataParallel strategy, int step)
            {
                model.zero_grad();
                Loss(model.call(arange(256, float32).reshape(4, 64).mul(step + group.Rank).sin()), arange(4)).backward();
                strategy.Step(frozen);
                return [.. model.parameters().SelectMany(static parameter => parameter.grad!.data<float>().ToArray())];
            }
        });

    [Theory]
    [InlineData("--resume")]
    [InlineData("--checkpoint-every", "5")]
    [InlineData("--checkpoint-dir", "saved")]
    [InlineData("--checkpoint-dir", "saved", "--checkpoint-every", "0")]
    public Task A_coordinator_refuses_checkpoint_flags_that_do_not_fit(params string[] flags) =>
        InProcess.RefusesAsync("…--checkpoint-…", ["parameter-server", "coordinate", .. flags]);

    // The stream that SaveCompression wrote for a single bucket, from release a12f0976 to 0.6.0.
    private static MemoryStream WriteVersion2(string method, IEnumerable<StateTensor> state)
    {
        using var stream = new MemoryStream();
        using var writer = new BinaryWriter(stream);
        writer.Write("");
        writer.Write(2);
        writer.Write(method);
        foreach (StateTensor part in state.Where(static part => part.Kind.StartsWith("compression.", StringComparison.Ordinal)))
        {
            writer.Write($"{part.Name} with {part.Value.numel()} values");
            writer.Write(part.Value.bytes);
        }

        return new MemoryStream(stream.ToArray());
    }

    private static TorchSharp.Modules.Sequential Model() => nn.Sequential(nn.Linear(64, 16), nn.ReLU(), nn.Linear(16, 10));

    private static Tensor Loss(Tensor output, Tensor labels) => nn.functional.cross_entropy(output, labels);

    private static void AssertReleasedWeights(IEnumerable<(string Name, Tensor Value)> parameters)
    {
        Dictionary<string, Tensor> released = SafeTensors.Read($"{Stored}/full-parameters.safetensors").ToDictionary();
        Assert.Equal(released.Keys.Order(), parameters.Where(one => one.Value.equal(released[one.Name]).all().item<bool>())
            .Select(static one => one.Name).Order());
    }

    private void Copy(string folder)
    {
        foreach (string file in Directory.GetFiles(Path.Combine(Stored, folder))) File.Copy(file, $"{Saved}/{Path.GetFileName(file)}");
    }

    private Task<(int ExitCode, string[] Output, string[] Errors)> TrainAsync(params string[] arguments) =>
        InProcess.RunAsync(["train", .. arguments, "--resume", "--checkpoint-dir", Saved, "--run-dir", $"{directory}/run", "--json"]);

    private async Task<JsonElement> ResumeAsync(params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await TrainAsync(arguments);
        Assert.True(code == 0, string.Join('\n', errors));
        return JsonElement.Parse(output[^1]);
    }
}
