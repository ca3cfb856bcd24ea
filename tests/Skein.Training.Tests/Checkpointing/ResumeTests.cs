using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.State;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Checkpoints that are asked for at awkward moments, and those that are another training's.</summary>
public sealed class ResumeTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-resume-").FullName;
    private readonly InMemoryDataset data = Models.Data();
    private readonly List<string> said = [];

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Fact]
    public async Task A_new_training_does_not_write_among_the_checkpoints_of_an_earlier_one()
    {
        await TrainAsync(layers: 1, resume: false);
        var error = await Assert.ThrowsAsync<IOException>(() => TrainAsync(layers: 1, resume: false));
        Assert.Contains("has the checkpoints of an earlier run, up to step 4", error.Message);
        Assert.Equal(4, await TrainAsync(layers: 1, resume: true));
    }

    [Fact]
    public async Task A_smaller_model_is_refused_which_does_not_count_against_the_checkpoint()
    {
        await TrainAsync(layers: 2, resume: false);
        for (int attempt = 0; attempt < 2; attempt++)
        {
            var error = await Assert.ThrowsAsync<InvalidDataException>(() => TrainAsync(layers: 1, resume: true));
            Assert.Contains("this model has no '1.bias'; this model has no '1.weight'. To start a new run", error.Message);
        }

        Assert.Equal(4, await TrainAsync(layers: 2, resume: true));
        Assert.Empty(said);
    }

    [Fact]
    public async Task Other_ranks_say_in_one_line_what_they_carry_and_what_they_drop()
    {
        await TrainAsync(layers: 1, resume: false);
        await RankThreads.Run(2, async group =>
        {
            using var strategy = new DataParallel(group);
            return await TrainAsync(layers: 1, resume: true, strategy);
        });
        Assert.Equal(
            "resuming step 4 of SingleProcess on 1 rank; carried: model, optimizer.momentum_buffer, position; dropped: random",
            Assert.Single(said));
    }

    [Fact]
    public async Task A_wish_to_save_displaces_no_evaluation_and_is_not_lost_in_one()
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var cancellation = new CancellationTokenSource();
        Trainer? trainer = null;
        trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.01), Models.CrossEntropy)
        {
            BatchSize = 24,
            Checkpoints = new CheckpointOptions(directory),
            Validation = new(data) { EverySteps = 2 },
            StepCompleted = step =>
            {
                if (step.Step is 3 or 6) trainer!.RequestCheckpoint();
                if (step.Step == 6) cancellation.Cancel();
            },
        };
        var end = await Assert.ThrowsAsync<TrainingCanceledException>(() => trainer.FitAsync(data, epochs: 3, cancellation.Token));
        Assert.Equal((6L, 2), (end.SavedStep, end.Report.Evaluations.Count));
        // The fourth step is an epoch's last.
        TrainingPosition saved = new CheckpointFolder(new FolderStorage(directory)).Read(4).Position;
        Assert.Equal((1, 0), (saved.Epoch, saved.Step));
    }

    [Fact]
    public void Any_box_of_a_saved_tensor_is_read_as_it_was()
    {
        using var scope = NewDisposeScope();
        Tensor whole = arange(12 * 50_001, float32).reshape(12, 50_001);
        var storage = new FolderStorage(directory);
        Checkpoint.Create(storage, [("w", whole.clone())]);
        TrainingState state = new CheckpointReader(storage, new CheckpointFolder(storage).Read(0)).OpenState();
        var random = new Random(1);
        for (int round = 0; round < 60; round++)
        {
            (int row, int column) = (random.Next(12), round % 3 == 0 ? 0 : random.Next(50_001));
            (int rows, int columns) = (1 + random.Next(12 - row), round % 3 == 0 ? 50_001 : 1 + random.Next(50_001 - column));
            var box = new Placement(TensorSlice.Whole(whole.shape).Along(0, row, rows).Along(1, column, columns));
            Tensor read = Reshard.Read("w", box, state["model.w"])!;
            Assert.True(read.eq(whole.narrow(0, row, rows).narrow(1, column, columns).flatten()).all().item<bool>(), $"{box}");
        }
    }

    /// <returns>The step that it has gone on from.</returns>
    private async Task<long?> TrainAsync(int layers, bool resume, Strategy? strategy = null)
    {
        using nn.Module<Tensor, Tensor> model =
            Models.Seeded(1, () => nn.Sequential(Enumerable.Range(0, layers).Select(static _ => nn.Linear(20, 20))));
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.01, momentum: 0.9), Models.CrossEntropy)
        {
            Strategy = strategy ?? new SingleProcess(),
            BatchSize = 24,
            Checkpoints = new CheckpointOptions(directory) { EverySteps = 2, Resume = resume, Warned = said.Add },
        };
        await trainer.FitAsync(data, epochs: 1);
        return trainer.ResumedFromStep;
    }
}
