using Skein.Training.Checkpointing;
using Skein.Training.Models;
using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Outside its loops, a model that ZeRO stage 3 has trained is as usable as any other, or its weights are on disk.</summary>
[Trait("Tier", "Full")]
public sealed class LoopWholeModelTests : IDisposable
{
    private readonly LoopKit kit = new() { Zero = 3 };

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_model_is_saved_loaded_scored_and_trained_again_like_that_of_one_process(bool onlyOnMain)
    {
        string best = Path.Combine(kit.Folder, "best");
        using Sequential plain = CreateModel();
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05, momentum: 0.5);
        TrainAlone(plain, plainOptimizer);
        float[] first = ValuesOf(plain);
        Initialize(plain, phase: 7).save(best);
        float score = Loss(plain, [Features, Labels]).ToSingle();
        TrainAlone(plain, plainOptimizer);

        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using (var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05, momentum: 0.5), null, options))
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
                if (loop.IsMain) model.save(Path.Combine(kit.Folder, "first"));
                if (loop.IsMain || !onlyOnMain) model.load(best);
                if (loop.IsMain) AssertClose([score], [Loss(model, [Features, Labels]).ToSingle()]);
                foreach (int epoch in loop.Epochs(10))
                {
                    foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
                    Assert.All(model.parameters(), static parameter => Assert.True(MissingWeights.IsSharded(parameter)));
                    break;
                }

                AssertClose(ValuesOf(plain), ValuesOf(model));
            }

            return (float[])[.. ValuesOf(model), Loss(model, [Features, Labels]).ToSingle()];
        });

        AssertClose(first, ValuesOf(CreateModel().load(Path.Combine(kit.Folder, "first"))));
        Assert.All(values, rank => AssertClose([.. ValuesOf(plain), Loss(plain, [Features, Labels]).ToSingle()], rank));
    }

    [Theory]
    [InlineData("nothing")]
    [InlineData("checkpoint")]
    [InlineData("file")]
    public async Task A_model_that_does_not_fit_is_on_disk_and_the_error_says_where(string saves)
    {
        using Sequential plain = CreateModel();
        TrainAlone(plain, optim.SGD(plain.parameters(), 0.05));
        kit.Strategy = static group => new ShardedDataParallel(group) { SpareMemory = group.Rank == 1 ? 0 : 1e9 };
        if (saves == "checkpoint") kit.Checkpoints = new CheckpointOptions(Path.Combine(kit.Folder, "checkpoints"));

        string[] errors = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using (var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options))
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
                if (saves == "file") loop.Save(Path.Combine(kit.Folder, "model"));
            }

            return Assert.Throws<InvalidOperationException>(() => model.call(Features)).Message;
        });

        Assert.Contains(saves == "checkpoint" ? kit.Folder : saves == "file" ? "loop.Save has written" : ".safetensors", errors[0]);
        string rescued = Path.GetFullPath($"unsaved-model-1-{Environment.ProcessId}.safetensors");
        Assert.Equal(saves == "nothing", File.Exists(rescued));
        if (saves != "nothing") return;
        using Sequential loaded = CreateModel();
        SafeTensors.Load(rescued, loaded);
        File.Delete(rescued);
        Assert.Contains(rescued, errors[0]);
        AssertClose(ValuesOf(plain), ValuesOf(loaded));
    }

    private static void TrainAlone(Sequential model, optim.Optimizer optimizer)
    {
        foreach (IList<Tensor> batch in CreateLoader()) StepAlone(Loss(model, batch), optimizer);
    }
}
