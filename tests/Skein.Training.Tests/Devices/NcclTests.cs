using System.Collections.Concurrent;
using Skein.Training.Backends.Nccl;
using Skein.Training.Data;
using Skein.Training.Models;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>Whole trainings through the stand-in NCCL, on asynchronous simulated streams.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class NcclTests : IDisposable
{
    private static readonly TimeSpan Delay = TimeSpan.FromMilliseconds(2);

    public NcclTests() => SimulatedGpu.SkipUnlessLoaded();

    public static TheoryData<string> Cases =>
    [
        .. StrategyCases.All.Keys.Except(["ddp, compressed"])
            .Where(static name => name.Split(' ', ',')[0] is "ddp" or "zero" or "pipeline" or "tensor" or "sequence" or "mesh"),
    ];

    public void Dispose() => StandInNccl.Reset();

    [Theory]
    [MemberData(nameof(Cases))]
    public async Task Strategy_matches_host_staging_whichever_stream_is_slow(string name)
    {
        Outcome[] host = await TrainAsync(name, static training => training with { Group = null });
        ConcurrentQueue<(int Device, long Waits, long Calls)> steps = [];
        NcclQueue.Delays = (default, Delay);
        Outcome[] nccl = await TrainAsync(name, training => training with
        {
            Observe = (gpu, _) => steps.Enqueue((gpu.index, new SimulatedGpu(gpu.index).Waits, StandInNccl.Calls(gpu.index))),
        });
        NcclQueue.Delays = (Delay, default);
        Assert.All(nccl.Concat(await TrainAsync(name)), rank => Assert.Equal(nccl[0].State, rank.State));
        Models.AssertClose(host[0].State, nccl[0].State, 1e-5, 1e-6);
        Models.AssertClose([.. host[0].Losses, host[0].Evaluation], [.. nccl[0].Losses, nccl[0].Evaluation], 1e-5, 1e-6);
        int maxWaits = name.StartsWith("ddp", StringComparison.Ordinal) ? 1 : 2;
        foreach (var gpu in steps.GroupBy(static step => step.Device, static (_, own) => own.ToArray()))
        {
            Assert.True(gpu[2].Calls > gpu[1].Calls);
            // An offloaded optimizer runs on the host.
            if (name != "zero 2, offloaded") Assert.InRange(gpu[2].Waits - gpu[1].Waits, 1, maxWaits);
        }
    }

    [Theory]
    [InlineData("ddp, overlapped")]
    [InlineData("zero 1")]
    [InlineData("zero 3")]
    [InlineData("tensor, uneven")]
    [InlineData("pipeline, zero bubble")]
    public async Task Leaving_out_the_wait_of_either_stream_changes_the_result(string name)
    {
        float[] expected = (await TrainAsync(name))[0].State;
        foreach (StreamWait wait in (StreamWait[])[StreamWait.NcclForCompute, StreamWait.ComputeForNccl])
        {
            Outcome[]? broken = null;
            // Only after the first step, because the self-test would notice it.
            Exception? error = await Record.ExceptionAsync(
                async () => broken = await TrainAsync(name, training => training with { StepCompleted = _ => Break(wait) }));
            StandInNccl.Reset();
            // Unwritten memory may hold NaN, which ends the training.
            Assert.True(error is not null || !expected.SequenceEqual(broken![0].State), $"{wait} is not needed");
        }

        static void Break(StreamWait wait)
        {
            NcclQueue.Delays = (default, wait == StreamWait.ComputeForNccl ? 25 * Delay : default);
            StandInNccl.Ignore(wait);
        }
    }

    [Theory]
    [InlineData("ddp, overlapped")]
    [InlineData("zero 2")]
    public async Task Gradients_are_sent_before_the_backward_pass_reaches_the_first_layer(string name)
    {
        ConcurrentQueue<long> sent = [];
        await TrainAsync(name, training => training with { Accumulation = 1, Adapt = Watch });
        Assert.Equal(2 * 3, sent.Count);
        Assert.DoesNotContain(0, sent);

        void Watch(nn.Module model) => ((nn.Module<Tensor, Tensor>)model.children().First()).register_forward_hook((_, _, output) =>
        {
            (int gpu, long before) = (output.device_index, StandInNccl.Calls(output.device_index));
            return output.requires_grad ? BackwardNotice.At(output, () => sent.Enqueue(StandInNccl.Calls(gpu) - before)) : output;
        });
    }

    [Theory]
    [InlineData("ddp, overlapped")]
    [InlineData("zero 3")]
    [InlineData("tensor, uneven")]
    [InlineData("pipeline, zero bubble")]
    public async Task Memory_is_flat_over_200_steps_and_no_event_is_left(string name)
    {
        (List<long> bytes, long events) = ([], StandInNccl.LiveEvents);
        GC.Collect();
        GC.WaitForPendingFinalizers();
        await TrainAsync(name, training => training with
        {
            Epochs = 70,
            Accumulation = 1,
            Observe = (gpu, step) =>
            {
                if (gpu.index == 1 && step.Step % 3 == 0) bytes.Add(new SimulatedGpu(1).BytesInUse);
            },
        });
        Assert.Equal((70, bytes[0], events), (bytes.Count, bytes.Max(), StandInNccl.LiveEvents));
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero 3")]
    public async Task Waits_of_host_staging_do_not_depend_on_the_number_of_parameters(string name)
    {
        Assert.Equal(await CountAsync(hasBias: false), await CountAsync(hasBias: true));

        async Task<long> CountAsync(bool hasBias)
        {
            List<long> waits = [];
            await TrainAsync(name, training => training with
            {
                Group = null,
                Model = () => nn.Sequential(nn.Linear(20, 8, hasBias), nn.Linear(8, 5, hasBias)),
                Observe = (gpu, _) =>
                {
                    if (gpu.index == 0) waits.Add(new SimulatedGpu(0).Waits);
                },
            });
            return waits[2] - waits[1];
        }
    }

    private static async Task<Outcome[]> TrainAsync(string name, Func<DeviceTraining, DeviceTraining>? change = null)
    {
        StrategyCase strategy = StrategyCases.All[name];
        using InMemoryDataset data = strategy.Data();
        var training = new DeviceTraining(strategy.Model, data, static rank => new SimulatedGpu(rank).Device)
        {
            Group = StandInNccl.Options,
            Epochs = 1,
            Accumulation = name.StartsWith("pipeline", StringComparison.Ordinal) ? 5 : 2,
            MaxGradientNorm = 0.1,
        };
        return await strategy.RunAsync(change?.Invoke(training) ?? training);
    }
}
