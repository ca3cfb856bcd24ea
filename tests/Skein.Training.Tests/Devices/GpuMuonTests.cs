using System.Collections.Concurrent;
using Skein.Collectives;
using Skein.Training.Backends.Nccl;
using Skein.Training.Data;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>Muon's stacks on simulated GPUs, against one CPU process, which takes one matrix at a time.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class GpuMuonTests : IDisposable
{
    private const double Rate = 0.01;

    private static readonly TimeSpan Delay = TimeSpan.FromMilliseconds(2);

    private readonly InMemoryDataset data;

    public GpuMuonTests()
    {
        SimulatedGpu.SkipUnlessLoaded();
        data = Models.Data(DeviceTraining.Samples);
    }

    private DeviceTraining Usual => new(static () => CreateModel(depth: 3), data, static rank => new SimulatedGpu(rank).Device)
    {
        Optimizer = static parameters => new Muon(parameters, Rate, new MuonOptions { WeightDecay = 0.1 }),
        Group = StandInNccl.Options,
        MaxGradientNorm = 0.1,
    };

    public void Dispose()
    {
        StandInNccl.Reset();
        data.Dispose();
    }

    [Theory]
    [InlineData("ddp", Traits = ["Smoke", "Gpu"])]
    [InlineData("zero 1")]
    [InlineData("zero 2, offloaded")]
    [InlineData("zero 3", Traits = ["Smoke", "Gpu"])]
    [InlineData("pipeline")]
    [InlineData("mesh dp, pp")]
    [InlineData("mesh dp, pp, sharded")]
    public async Task A_strategy_equals_the_cpu_in_two_waits_whichever_stream_is_slow(string name)
    {
        StrategyCase strategy = StrategyCases.All[name];
        List<double> norms = [];
        Outcome expected = await TrainOnCpuAsync(Usual with { StepCompleted = step => norms.Add(step.GradientNorm!.Value) });
        Outcome[] staged = await strategy.RunAsync(Usual with { Group = null });
        NcclQueue.Delays = (Delay, default);
        Outcome[] slowCompute = await strategy.RunAsync(Usual);
        NcclQueue.Delays = (default, Delay);
        ConcurrentQueue<(int Gpu, long Waits, double Norm)> steps = [];
        Outcome[] slowNccl = await strategy.RunAsync(Usual with
        {
            Observe = (gpu, step) => steps.Enqueue((gpu.index, new SimulatedGpu(gpu.index).Waits, step.GradientNorm!.Value)),
        });

        Models.AssertClose(expected.State, staged[0].State, 1e-4, 1e-5);
        Models.AssertClose(expected.State, slowNccl[0].State, 1e-4, 1e-5);
        Assert.All(staged, rank => Assert.Equal(staged[0].State, rank.State));
        Assert.All(slowNccl.Concat(slowCompute), rank => Assert.Equal(slowNccl[0].State, rank.State));
        foreach (var gpu in steps.GroupBy(static step => step.Gpu, static (_, local) => local.ToArray()))
        {
            Assert.Equal(norms, gpu.Select(static step => step.Norm), static (a, b) => Math.Abs(a - b) < 1e-4 * a);
            if (name != "zero 2, offloaded") Assert.InRange(gpu[5].Waits - gpu[4].Waits, 1, 2);
        }
    }

    [Theory]
    [InlineData("ddp", CollectiveBackend.Nccl)]
    [InlineData("ddp", CollectiveBackend.Host)]
    [InlineData("zero3", CollectiveBackend.Nccl)]
    [InlineData("zero3", CollectiveBackend.Host)]
    public async Task Ranks_without_a_matrix_take_part(string kind, CollectiveBackend backend)
    {
        DeviceTraining training = Usual with
        {
            Model = static () => nn.Sequential(nn.Linear(20, 2), nn.Linear(2, 100)),
            Group = RankThreads.Defaults with { Backend = backend },
        };
        Outcome[] ranks = await training.RunAsync(3, (group, _) => Strategies.Create(kind, group));
        Models.AssertClose((await TrainOnCpuAsync(training)).State, ranks[2].State, 1e-4, 1e-5);
    }

    [Theory]
    [InlineData(CollectiveBackend.Nccl)]
    [InlineData(CollectiveBackend.Host)]
    public async Task Replicas_on_a_network_wait_for_the_results_that_they_send_in_the_background(CollectiveBackend backend)
    {
        NcclQueue.Delays = (default, Delay);
        DeviceTraining training = Usual with { Group = RankThreads.Defaults with { Backend = backend, StandsForCluster = true } };
        Outcome[] ranks = await training.RunAsync(2, static (group, _) => new DataParallel(group));
        Models.AssertClose((await TrainOnCpuAsync(training)).State, ranks[0].State, 1e-4, 1e-5);
        Assert.Equal(ranks[0].State, ranks[1].State);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero 3")]
    public async Task Device_memory_does_not_grow(string name)
    {
        GC.Collect();
        GC.WaitForPendingFinalizers();
        List<long> bytes = [];
        await StrategyCases.All[name].RunAsync(Usual with { Epochs = 4, Observe = Measure });
        Assert.Equal(bytes[0], bytes.Max());

        void Measure(Device gpu, StepInfo step)
        {
            if (gpu.index == 1 && step.Step % 3 == 0) bytes.Add(new SimulatedGpu(1).BytesInUse);
        }
    }

    [Theory]
    [InlineData("ddp", 1)]
    [InlineData("ddp", 2)]
    [InlineData("zero3", 2)]
    public async Task The_launches_of_the_update_do_not_depend_on_the_depth(string kind, int ranks)
    {
        Assert.Equal(await CountAsync(depth: 2), await CountAsync(depth: 16));

        Task<long[]> CountAsync(int depth) => RankThreads.Run(ranks, null, group =>
        {
            var gpu = new SimulatedGpu(group.Rank);
            long before = 0;
            long launches = 0;
            RunSecondStep(kind, group, depth, () => before = gpu.Launches, (step, _) =>
            {
                step();
                launches = gpu.Launches - before;
            });
            return Task.FromResult(launches);
        }, StandInNccl.Options);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero2")]
    public Task An_exchange_that_ends_with_garbage_changes_no_parameter(string kind) => RankThreads.Run(2, null, group =>
    {
        NcclFault fault = group.Rank == 1 ? NcclFault.LateError : NcclFault.None;
        RunSecondStep(kind, group, depth: 2, () => StandInNccl.FailNextCall(group.Rank, fault), static (step, parameters) =>
        {
            Tensor[] before = Array.ConvertAll(parameters, static parameter => parameter.detach().cpu());
            Assert.Throws<JobAbortedException>(step);
            Assert.All(before.Zip(parameters), static pair => Assert.True(pair.First.Equals(pair.Second.detach().cpu())));
        });
        return Task.FromResult(true);
    }, StandInNccl.Options);

    [Theory]
    [InlineData(false, 0, 1e-4)]
    [InlineData(true, 1e-3, 0.05)]
    public void A_wide_matrix_is_rounded_only_in_bfloat16(bool isBFloat16, double min, double max)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor exact = Step(CPU);
        Assert.InRange(((Step(new SimulatedGpu(0).Device) - exact).norm() / exact.norm()).ToDouble(), min, max);

        Tensor Step(Device device)
        {
            var weight = new Parameter(zeros(520, 260, device: device));
            weight.grad = MuonTests.CreateValues(weight.shape, 1).to(device);
            using var optimizer = new Muon([weight], [], Rate);
            optimizer.StepWith(null, null, isBFloat16);
            return weight.detach().cpu();
        }
    }

    [Fact]
    public void Small_matrices_of_equal_width_share_a_stack_and_keep_their_results()
    {
        using DisposeScope scope = NewDisposeScope();
        var gpu = new SimulatedGpu(0);
        long launches = 0;
        Tensor expected = Step(CPU);
        Assert.True(expected.allclose(Step(gpu.Device), rtol: 1e-4, atol: 1e-6));
        // The iterations of three stacks alone would take 45.
        Assert.InRange(launches, 15, 44);

        Tensor Step(Device device)
        {
            Parameter[] weights = Array.ConvertAll([6, 40, 3], rows => new Parameter(zeros(rows, 24, device: device)));
            foreach (Parameter weight in weights) weight.grad = MuonTests.CreateValues(weight.shape, 1).to(device);
            using var optimizer = new Muon(weights, [], Rate);
            optimizer.step();
            long before = gpu.Launches;
            optimizer.step();
            launches = gpu.Launches - before;
            return cat(weights).detach().cpu();
        }
    }

    // Each block has a tall and a wide matrix.
    private static Sequential CreateModel(int depth) => nn.Sequential(Enumerable.Range(0, depth)
        .SelectMany(static _ => (nn.Module<Tensor, Tensor>[])[nn.Linear(20, 40), nn.Tanh(), nn.Linear(40, 20)])
        .Append(nn.Linear(20, 5)));

    private static Task<Outcome> TrainOnCpuAsync(DeviceTraining training) =>
        (training with { DeviceOf = static _ => CPU }).RunAsync(0, static _ => new SingleProcess());

    /// <summary>Gives <paramref name="check"/> a custom loop's second step to run, and the optimizer's parameters.</summary>
    private void RunSecondStep(string kind, ProcessGroup group, int depth, Action beforeUpdate, Action<Action, Parameter[]> check)
    {
        using DisposeScope scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = (Usual with { Model = () => CreateModel(depth) }).CreateModel(group.Rank);
        using Strategy strategy = Strategies.Create(kind, group);
        using var optimizer = new Muon(strategy.OptimizedParameters(model), Rate);
        Parameter[] parameters = [.. optimizer.parameters()];
        RunBackward();
        strategy.Step(optimizer);
        RunBackward();
        strategy.Layout.BeginCustomStep();
        check(
            () => strategy.Run(new TrainingStep(optimizer, parameters, 1, stop: false) { BeforeUpdate = _ => beforeUpdate() }), parameters);

        void RunBackward()
        {
            optimizer.zero_grad();
            model.call(data.Features.to(Usual.DeviceOf(group.Rank))).square().mean().backward();
        }
    }
}
