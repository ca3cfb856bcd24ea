using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Two ranks save the same step at once, because one of them has stopped waiting for the other.</summary>
public sealed class RivalSaveTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-rivals-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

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
        var emergency = new EmergencyCheckpoint(options, checkpoints.Describe, []);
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
