using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.State;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Two ranks save the same step at once, because one of them has stopped waiting for the other.</summary>
public sealed class RivalSaveTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-rivals-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public void A_periodic_checkpoint_keeps_the_file_of_a_rank_that_is_saving_alone()
    {
        string step = Directory.CreateDirectory(Path.Combine(directory, CheckpointFolder.NameOf(0))).FullName;
        string part = Path.Combine(step, "part-0-of-1-0123abcd.safetensors");
        File.WriteAllBytes(part, [1]);

        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            using DisposeScope scope = NewDisposeScope();
            using var strategy = new DataParallel(group);
            using var checkpoints = new TrainingCheckpoints(new(directory) { IsSynchronous = true }, strategy);
            checkpoints.Save(static () => [new("model", "a", ones(4), Placement.Whole(4))], default);
            Assert.Equal(0, checkpoints.Latest);
        });

        Assert.True(File.Exists(part));
    }

    [Theory]
    [InlineData(true, 2)]
    [InlineData(false, 1)]
    public void More_work_replaces_a_checkpoint_only_with_the_optimizers_state(bool hasOptimizerState, float expectedWeight)
    {
        using DisposeScope scope = NewDisposeScope();
        var options = new CheckpointOptions(directory);
        using var strategy = new SingleProcess();
        using var checkpoints = new TrainingCheckpoints(options, strategy);
        var emergency = new EmergencyCheckpoint(options, checkpoints.CreateIndex, []);
        StateTensor momentum = StateTensor.Whole("optimizer.momentum_buffer", ones(1), "a");
        StateTensor[] earlier = [StateTensor.Whole("model", ones(1), "a"), momentum];
        StateTensor ranges = StateTensor.OfNumbers(StateKinds.TrainedRanges, [100, 0, 10, 20]);
        List<StateTensor> later = [StateTensor.Whole("model", 2 * ones(1), "a"), ranges];
        if (hasOptimizerState) later.Add(momentum);

        emergency.WriteAlone(new TrainingState([earlier]), default);
        emergency.WriteAlone(new TrainingState([later]), default);

        TrainingState saved = Checkpoint.Open(options.Storage, 0).State;
        Assert.Equal(expectedWeight, saved["model.a"][0].Read().item<float>());
        Assert.Contains(momentum.Name, saved.Names);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void A_last_save_keeps_the_files_of_a_rival_whose_index_comes_later(bool isJoint)
    {
        using DisposeScope scope = NewDisposeScope();
        StateTensor[] parts = [new("position", "", zeros(5, int64), Placement.Whole(5)), new("model", "a", ones(4), Placement.Whole(4))];
        var options = new CheckpointOptions(directory) { IsSynchronous = true };
        using var strategy = new SingleProcess();
        using var checkpoints = new TrainingCheckpoints(options, strategy) { IsStopping = true };
        var emergency = new EmergencyCheckpoint(options, checkpoints.CreateIndex, []);
        string index = Path.Combine(directory, CheckpointFolder.NameOf(0), CheckpointIndex.FileName);
        emergency.WriteAlone(new TrainingState([parts]), default);
        byte[] lateIndex = File.ReadAllBytes(index);
        File.Delete(index);

        if (isJoint) checkpoints.Save(() => parts, default);
        else emergency.Write(new TrainingState([parts]));
        Assert.NotEqual(lateIndex, File.ReadAllBytes(index));
        File.WriteAllBytes(index, lateIndex);

        Assert.Empty(Checkpoint.Open(options.Storage, 0).Verify());
    }
}
