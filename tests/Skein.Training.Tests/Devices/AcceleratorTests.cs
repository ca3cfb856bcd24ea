using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Elastic;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>
/// Training on accelerators (<see cref="TestDevices"/>) gives the results of the CPU. <c>./test gpu</c> runs this class on CUDA devices.
/// </summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
public sealed class AcceleratorTests : IDisposable
{
    private static readonly Func<int, Device> OnCpu = static _ => CPU;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-accelerator-").FullName;

    public static TheoryData<string> Cases => [.. StrategyCases.All.Keys];

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [MemberData(nameof(Cases))]
    [Trait("Smoke", "Gpu")]
    public async Task Strategy_matches_the_cpu(string name)
    {
        StrategyCase strategy = StrategyCases.All[name];
        using InMemoryDataset data = strategy.Data();
        Outcome[] actual =
            await TestDevices.RunAsync(strategy.Ranks, strategy.Copies, on => strategy.RunAsync(new(strategy.Model, data, on)));
        AssertSame(await strategy.RunAsync(new(strategy.Model, data, OnCpu)), actual, strategy.Tolerance);
        Assert.All(actual, rank => Assert.Equal(actual[0].State, rank.State));
        if (!strategy.MatchesOneProcess) return;
        Outcome single = await TestDevices.RunAsync(
            1, new(""), on => new DeviceTraining(strategy.Model, data, on).RunAsync(0, static _ => new SingleProcess()));
        Models.AssertClose(single.Losses, actual[0].Losses, 1e-4, 1e-4);
        Models.AssertClose(single.State, actual[0].State, 1e-3, 1e-4);
    }

    [Theory]
    [InlineData("single process")]
    [InlineData("ddp, compressed")]
    [InlineData("zero 1")]
    [InlineData("zero 3, bfloat16")]
    [InlineData("pipeline")]
    [InlineData("sequence")]
    [InlineData("diloco, compressed")]
    [InlineData("gossip, compressed")]
    [InlineData("servers, bsp")]
    public async Task Resumed_run_matches_an_uninterrupted_run_on_the_cpu(string name)
    {
        StrategyCase strategy = StrategyCases.All[name];
        using InMemoryDataset data = strategy.Data();
        Outcome[] resumed = await TestDevices.RunAsync(
            strategy.Ranks, new("StagedFile", "Reshard"), on => ResumeAsync(strategy, new(strategy.Model, data, on)));
        Outcome[] whole = await strategy.RunAsync(new(strategy.Model, data, OnCpu));
        // Where each rank has its own losses, a checkpoint keeps the history of rank 0.
        AssertSame([.. whole.Select(AfterResume)], [.. resumed.Select(AfterResume)], strategy.Tolerance);

        static Outcome AfterResume(Outcome rank) => rank with { Losses = [.. rank.Losses.Skip(3)] };
    }

    [Fact]
    public async Task Resumed_run_draws_the_dropout_masks_of_an_uninterrupted_run()
    {
        StrategyCase strategy = StrategyCases.All["single process"];
        using InMemoryDataset data = strategy.Data();
        (Outcome[] whole, Outcome[] resumed) = await TestDevices.RunAsync(1, new(""), async on =>
        {
            var training = new DeviceTraining(static () => nn.Sequential(nn.Linear(20, 32), nn.Dropout(), nn.Linear(32, 5)), data, on);
            return (await strategy.RunAsync(training), await ResumeAsync(strategy, training));
        });
        AssertSame(whole, resumed, 1e-5);
    }

    [Fact]
    public async Task Recomputed_layer_draws_the_dropout_mask_of_its_forward_pass() => await TestDevices.RunAsync(1, new(""), static on =>
    {
        using var scope = NewDisposeScope();
        using var model = nn.Sequential(nn.Dropout(), nn.Dropout());
        ActivationCheckpointing.Apply(model);
        float[] first = Pass(), second = Pass();
        Assert.NotEqual(first, second);
        // Two independent masks keep 1,024 of 4,096 elements, give or take 28; one mask used twice keeps 2,048.
        Assert.InRange(first.Count(static value => value != 0), 768, 1280);
        return Task.FromResult(0);

        float[] Pass()
        {
            Tensor input = ones(4096, device: on(0), requires_grad: true), output = model.call(input);
            output.sum().backward();
            // At an input of ones, the output of dropout equals its gradient.
            float[] masked = [.. output.detach().cpu().data<float>()];
            Assert.Equal(masked, input.grad!.cpu().data<float>());
            return masked;
        }
    });

    [Theory]
    [InlineData("ddp", "StateMemory")]
    [InlineData("zero3", "MirrorLayout")]
    public async Task Elastic_job_that_loses_a_worker_matches_an_undisturbed_job_on_the_cpu(string kind, string copiedBy)
    {
        using InMemoryDataset data = Models.Data(DeviceTraining.Samples);
        Outcome[] recovered = await TestDevices.RunAsync(2, new(copiedBy, "Reshard"), on => RunAsync(on, dies: true));
        AssertSame(await RunAsync(OnCpu, dies: false), recovered, 1e-3);

        async Task<Outcome[]> RunAsync(Func<int, Device> on, bool dies)
        {
            await using var job = new ThreadJob(2, new ElasticSize(2, 2));
            return await job.RunAsync(async options =>
            {
                var training = new DeviceTraining(static () => Models.Mlp(), data, on)
                {
                    StepCompleted = step =>
                    {
                        if (dies && (options.Rank, options.Restarts, step.Step) == (1, 0, 4)) throw new ThreadJob.Death();
                    },
                };
                nn.Module<Tensor, Tensor> model = null!;
                await using var elastic = new ElasticTrainer<(Tensor, Tensor)>(
                    group => training.CreateTrainer(Strategies.Create(kind, group), model = training.CreateModel(options.Rank)),
                    options)
                {
                    Redundancy = kind == "ddp" ? null : new Redundancy(1) { EverySteps = 1 },
                };
                TrainingReport report = await elastic.FitAsync(data, training.Epochs);
                return await Outcome.OfAsync(elastic.Trainer!, model, report, data);
            });
        }
    }

    [Fact]
    public async Task Gossip_push_peers_without_gradients_end_with_the_model_of_rank_0()
    {
        using InMemoryDataset data = Models.Data(DeviceTraining.Samples);
        using nn.Module<Tensor, Tensor> initial = Models.Mlp();
        Outcome[] peers = await TestDevices.RunAsync(2, new("FlatParameters"), on =>
        {
            var training = new DeviceTraining(static () => Models.Mlp(), data, on) { Loss = static (output, _) => output.sum() * 0 };
            return StrategyCases.WithGossipPushAsync(training, 2);
        });
        Assert.All(peers, peer => Models.AssertClose(Models.Parameters(initial), peer.State, 1e-5, 1e-6));
    }

    [Fact]
    public async Task Collectives_on_tensors_return_results_on_their_device() => await TestDevices.RunAsync(
        2, new("Replicas UnevenRows"), static on => RankThreads.Run(2, group =>
        {
            using var scope = NewDisposeScope();
            Tensor own = tensor([1f + group.Rank, 10], device: on(group.Rank)), sum = own.clone(), all = group.AllGather(own);
            group.AllReduce(sum);
            group.Broadcast(own, root: 1);
            Assert.Equal(own.device.ToString(), all.device.ToString());
            Assert.Equal([1, 10, 2, 10, 3, 20, 2, 10], cat([all.flatten(), sum, own]).cpu().data<float>());
            return 0;
        }));

    [Fact]
    public async Task Dataset_on_the_device_takes_indices_from_the_host() => await TestDevices.RunAsync(1, new(""), static on =>
    {
        using var scope = NewDisposeScope();
        using var data = new InMemoryDataset(arange(8, float32, on(0)), arange(8, int64) * 10);
        using InMemoryDataset subset = data.Subset([1, 5, 6]);
        (Tensor features, Tensor labels) = subset.Gather([0L, 2L], on(0));
        Assert.Equal([11, 66], (features + labels).cpu().data<float>());
        return Task.FromResult(0);
    });

    private static void AssertSame(Outcome[] expected, Outcome[] actual, double tolerance)
    {
        Assert.Equal(expected.Length, actual.Length);
        foreach ((Outcome one, Outcome other) in expected.Zip(actual))
        {
            TestDevices.AssertSame(one.State, other.State, tolerance);
            TestDevices.AssertSame([.. one.Losses, one.Evaluation], [.. other.Losses, other.Evaluation], tolerance);
        }
    }

    private async Task<Outcome[]> ResumeAsync(StrategyCase strategy, DeviceTraining training)
    {
        training = training with { Checkpoints = new CheckpointOptions(directory) { EverySteps = 3, Resume = true } };
        await strategy.RunAsync(training with { Epochs = 1 });
        Outcome[] resumed = await strategy.RunAsync(training);
        Assert.All(resumed, static rank => Assert.Equal(3, rank.ResumedFrom));
        return resumed;
    }
}
