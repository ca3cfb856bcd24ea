using System.Collections.Concurrent;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Kernels.Products;
using Skein.Training.Models;
using Skein.Training.Strategies.DataParallelism;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>The memory of simulated GPUs does not grow with the steps, and running out of it is an orderly error.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class DeviceMemoryTests : IDisposable
{
    private const int StepsPerEpoch = DeviceTraining.Samples / DeviceTraining.BatchSize;

    private readonly string directory;

    public DeviceMemoryTests()
    {
        SimulatedGpu.SkipUnlessLoaded();
        directory = Directory.CreateTempSubdirectory("skein-device-memory-").FullName;
    }

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("single process", true)]
    [InlineData("ddp, overlapped")]
    [InlineData("backup workers")]
    [InlineData("zero 1")]
    [InlineData("zero 2, offloaded")]
    [InlineData("zero 3, bfloat16")]
    [InlineData("zero 3", true)]
    [InlineData("pipeline, zero bubble")]
    [InlineData("sequence")]
    [InlineData("mesh dp, pp")]
    [InlineData("diloco, compressed")]
    [InlineData("gossip")]
    [InlineData("gossip push")]
    [InlineData("servers, bsp")]
    [InlineData("servers, async")]
    public async Task Memory_is_flat_over_200_steps(string name, bool hasLora = false)
    {
        StrategyCase strategy = StrategyCases.All[name];
        if (name == "backup workers") strategy = strategy with { RunAsync = WithBackupAsync };
        using InMemoryDataset data = strategy.Data();
        ConcurrentQueue<(int Device, long Bytes)> used = [];
        // Otherwise a collection could free the tensors of earlier tests, and hide growth.
        GC.Collect();
        GC.WaitForPendingFinalizers();
        await strategy.RunAsync(TrainingOf(strategy, data, hasLora) with
        {
            Epochs = 70,
            // No batch is prefetched at the end of an epoch, and local SGD is in the same phase every sixth step.
            Observe = (device, step) =>
            {
                if (step.Step % (2 * StepsPerEpoch) == 0) used.Enqueue((device.index, new SimulatedGpu(device.index).BytesInUse));
            },
        });
        Assert.Equal(35 * strategy.Ranks, used.Count);
        Assert.All(
            used.GroupBy(static sample => sample.Device, static sample => sample.Bytes),
            static bytes => Assert.InRange(bytes.Max(), 1, bytes.First()));
    }

    [Theory]
    [InlineData("single process", true)]
    [InlineData("ddp, overlapped")]
    [InlineData("zero 3", true)]
    [InlineData("zero 3", false, true)]
    [InlineData("zero 3", false, false, true)]
    [InlineData("pipeline, zero bubble")]
    [InlineData("sequence")]
    public async Task Full_device_fails_every_rank_and_keeps_the_checkpoint(
        string name, bool hasLora = false, bool recomputes = false, bool usesNccl = false)
    {
        const int points = 8;
        StrategyCase strategy = StrategyCases.All[name];
        using InMemoryDataset data = strategy.Data();
        var gpu = new SimulatedGpu(strategy.Ranks - 1);
        DeviceTraining training = TrainingOf(strategy, data, hasLora) with { Epochs = 3, Group = usesNccl ? StandInNccl.Options : null };
        if (recomputes) training = training with { Adapt = static model => ActivationCheckpointing.Apply(model) };
        Outcome[] whole = await strategy.RunAsync(training);
        training = training with { Checkpoints = new CheckpointOptions(directory) { EverySteps = StepsPerEpoch, Resume = true } };
        List<long> allocations = [];
        await strategy.RunAsync(training with { Epochs = 2, Observe = OnGpu(_ => allocations.Add(gpu.Allocations)) });

        for (int point = 0; point < points; point++)
        {
            long room = (allocations[2] - allocations[1]) * point / points;
            Exception? error = await Record.ExceptionAsync(() => strategy.RunAsync(training with { Observe = OnGpu(Fill) }));
            gpu.FillAfter(-1);
            Assert.NotNull(error);
            Exception[] errors = error is AggregateException all ? [.. all.InnerExceptions] : [error];
            Assert.Equal(strategy.Ranks, errors.Length);
            Assert.All(errors, one => Assert.Matches($"^[^\n]*{gpu.Device} ran out of memory.*BatchSize[^\n]*$", one.Message));
            Assert.Single(errors.OfType<DeviceOutOfMemoryException>());

            void Fill(long step)
            {
                if (step == (2 * StepsPerEpoch) + 1) gpu.FillAfter(room);
            }
        }

        Outcome[] resumed = await strategy.RunAsync(training);
        Assert.Equal(2 * StepsPerEpoch, resumed[0].ResumedFrom);
        Assert.Equal(whole[0].State, resumed[0].State);

        Action<Device, StepInfo> OnGpu(Action<long> act) => (device, step) =>
        {
            if (device.index == gpu.Device.index) act(step.Step);
        };
    }

    // The shared case holds one rank back until the end, which is more steps than a worker may fall behind.
    private static Task<Outcome[]> WithBackupAsync(DeviceTraining training) => RankThreads.Run(2, async group =>
    {
        BackupWorkers strategy = await BackupWorkers.CreateAsync(group, backups: 1);
        return await training.RunAsync(group.Rank, _ => strategy);
    });

    private static DeviceTraining TrainingOf(StrategyCase strategy, InMemoryDataset data, bool hasLora) =>
        new(hasLora ? static () => new HalfBase() : strategy.Model, data, static rank => new SimulatedGpu(rank).Device)
        {
            Accumulation = 1,
            Adapt = hasLora ? static model => Lora.Apply(model, new() { Rank = 2, Targets = ["first", "second"] }) : null,
        };

    /// <summary>Computes in float32 with bfloat16 weights, like a pretrained model under LoRA.</summary>
    private sealed class HalfBase : nn.Module<Tensor, Tensor>, IFullPrecisionInput
    {
        private readonly nn.Module<Tensor, Tensor> first = nn.Linear(20, 16, dtype: bfloat16), second = nn.Linear(16, 5, dtype: bfloat16);

        public HalfBase() : base(nameof(HalfBase)) => RegisterComponents();

        public override Tensor forward(Tensor input) => HalfLinear.Call(second, HalfLinear.Call(first, input).tanh());
    }
}
