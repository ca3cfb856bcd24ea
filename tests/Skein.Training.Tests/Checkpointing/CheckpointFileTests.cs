using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>What can be done with a checkpoint besides going on from it.</summary>
[Trait("Tier", "Full")]
public sealed class CheckpointFileTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-checkpoint-files-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("zero3", 3, 2)]
    [InlineData("ddp topk:0.05", 2, 3)]
    [InlineData("diloco", 2, 2)]
    [InlineData("diloco", 2, 3)]
    [InlineData("mesh tensor", 4, 4)]
    public async Task Trainings_go_on_alike_from_the_files_of_any_number_of_ranks(string kind, int ranks, int others)
    {
        var half = new Half { Folder = Path.Combine(directory, "before") };
        await half.Whole(kind, ranks);
        Half resharded = half with { Folder = Path.Combine(directory, "after") };
        Checkpoint before = Checkpoint.Open(half.Storage!), after = before.Reshard(resharded.Storage!, others);
        Assert.Equal((others, others, 6L), (after.Index.Files.Count, after.Index.World.Size, after.Index.Step));
        Assert.Empty(after.Verify());
        Half.Outcome[] expected = await half.Second(kind, others), actual = await resharded.Second(kind, others);
        Assert.Equal(expected[^1].Losses, actual[^1].Losses);
        Assert.Equal(expected[^1].State, actual[^1].State);

        // The checkpoint of the end has the model that the ranks hold in common; where each trains by itself, they meet once more after it.
        if (kind == "diloco") return;
        using DisposeScope scope = NewDisposeScope();
        Dictionary<string, float[]> model = Checkpoint.Open(half.Storage!, 12).ReadModel()
            .ToDictionary(static entry => entry.Name, static entry => entry.Value.to(float32).data<float>().ToArray());
        Assert.Equal(expected[0].State, model);
    }

    [Fact]
    public async Task Any_flipped_bit_is_found_and_its_file_is_named()
    {
        var half = new Half { Folder = directory };
        await half.Whole("zero1", 2);
        string[] files = Directory.GetFiles(Directory.GetDirectories(directory).Single());
        Assert.Equal(3, files.Length);
        var random = new Random(1);
        for (int i = 0; i < 400; i++)
        {
            string file = files[i % files.Length];
            byte[] written = File.ReadAllBytes(file), altered = [.. written];
            // The header is small, and each of its bits means something else.
            altered[random.Next(i % 2 == 0 ? Math.Min(3000, written.Length) : written.Length)] ^= (byte)(1 << random.Next(8));
            File.WriteAllBytes(file, altered);
            string[] damage = Verify();
            Assert.True(
                damage.Length > 0 && damage.All(sentence => sentence.Contains(file, StringComparison.Ordinal)),
                $"{i}: {file}: {string.Join("; ", damage)}");
            File.WriteAllBytes(file, written);
        }

        Assert.Empty(Verify());
    }

    [Fact]
    public void What_two_checkpoints_do_not_have_alike_is_named_with_the_largest_difference()
    {
        using Tensor weight = tensor((float[])[1, 2, float.NaN, 4]);
        using Tensor shifted = tensor((float[])[1, 2.5f, float.NaN, 3.75f]), nan = tensor((float[])[1, 2, 3, 4]);
        Checkpoint first = Create("first", ("same", weight), ("shifted", weight), ("nan", weight), ("shape", weight), ("gone", weight));
        Checkpoint second = Create(
            "second", ("same", weight), ("shifted", shifted), ("nan", nan), ("shape", weight.reshape(2, 2)), ("new", weight));
        Assert.Equal(
            [
                ("model.gone", true, false, null), ("model.nan", true, true, double.NaN), ("model.new", false, true, null),
                ("model.shape", true, true, null), ("model.shifted", true, true, 0.5),
            ],
            first.DifferencesFrom(second).OrderBy(static found => found.Name, StringComparer.Ordinal)
                .Select(static found => (found.Name, found.Here is not null, found.There is not null, found.Largest)));
        Assert.Empty(first.DifferencesFrom(first));
    }

    [Theory]
    [InlineData(ScalarType.Float32, ScalarType.Float32, 4, 6, 2.0)]
    [InlineData(ScalarType.Float32, ScalarType.Float32, 4, 4, null)]
    [InlineData(ScalarType.Float32, ScalarType.Float32, double.PositiveInfinity, double.PositiveInfinity, null)]
    [InlineData(ScalarType.Float32, ScalarType.Float32, double.PositiveInfinity, 1, double.PositiveInfinity)]
    [InlineData(ScalarType.Float64, ScalarType.Float64, -1, 0.25, 1.25)]
    [InlineData(ScalarType.BFloat16, ScalarType.BFloat16, 512, 1, 511.0)]
    [InlineData(ScalarType.Byte, ScalarType.Byte, 1, 200, 199.0)]
    [InlineData(ScalarType.Float32, ScalarType.BFloat16, 4, 4, 0.0)]
    public void The_largest_difference_suits_every_dtype(ScalarType type, ScalarType otherType, double value, double other, double? largest)
    {
        using DisposeScope scope = NewDisposeScope();
        Checkpoint first = Create("first", ("weight", tensor((double[])[1, value]).to(type)));
        Checkpoint second = Create("second", ("weight", tensor((double[])[1, other]).to(otherType)));
        Assert.Equal(largest is null ? [] : [largest], first.DifferencesFrom(second).Select(static found => found.Largest));
    }

    [Fact]
    public async Task A_training_begins_with_a_model_of_elsewhere()
    {
        using nn.Module<Tensor, Tensor> elsewhere = Models.Mlp(7), model = Models.Mlp();
        Checkpoint.Create(
            new FolderStorage(directory), elsewhere.state_dict().Select(static entry => (entry.Key, entry.Value.detach().clone())));
        using var data = Models.Data();
        // Without a step that changes anything.
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 1e-30), Models.CrossEntropy)
        {
            BatchSize = 24,
            MaxSteps = 1,
            Checkpoints = new CheckpointOptions(directory) { Resume = true },
        };
        TrainingReport report = await trainer.FitAsync(data);
        Assert.Equal((0L, 1L), (trainer.ResumedFromStep, report.Steps));
        Assert.Equal(Models.Parameters(elsewhere), Models.Parameters(model));
    }

    [Fact]
    public void What_is_there_already_is_not_written_over()
    {
        Create("one", ("weight", ones(2)));
        var error = Assert.Throws<IOException>(() => Create("one", ("weight", zeros(2))));
        Assert.Contains("there is a step-00000000 in", error.Message, StringComparison.Ordinal);
        using Tensor kept = Checkpoint.Open(new FolderStorage(Path.Combine(directory, "one"))).Read("model.weight")!;
        Assert.Equal([1f, 1f], kept.data<float>().ToArray());
    }

    private Checkpoint Create(string name, params (string Name, Tensor Value)[] model) =>
        Checkpoint.Create(
            new FolderStorage(Path.Combine(directory, name)), model.Select(static entry => (entry.Name, entry.Value.clone())));

    private string[] Verify()
    {
        try
        {
            return [.. Checkpoint.Open(new FolderStorage(directory)).Verify()];
        }
        catch (InvalidDataException error)
        {
            return [error.Message];
        }
    }
}
