using System.Diagnostics;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Core.Platform;
using Skein.Training;
using Skein.Training.Backends;
using Skein.Training.Backends.Nccl;
using Skein.Training.LibTorch.Cuda;
using static TorchSharp.torch;

namespace Skein.Cli.Doctor;

/// <summary>The jobs that <see cref="GpuChecks"/> launches.</summary>
internal enum GpuJob
{
    Host,
    Nccl,
    Kill,
    Freeze,
    Elastic,
}

/// <summary>One rank of a <see cref="GpuJob"/>. Rank 0 prints each result at once, so that a crash loses only the later ones.</summary>
internal sealed class GpuWorker
{
    public const string Cpu = "cpu", Memory = "memory", SelfTest = "self-test", Bandwidth = "bandwidth", Fault = "fault";
    public const string Repeated = " when repeated", SlowCompute = " with a slow compute stream", SlowNccl = " with a slow NCCL stream";
    public const int MemorySteps = 200, BandwidthBytes = 32 << 20;

    private const string Marker = "gpu-result";
    private const int FaultStep = 2;

    private static readonly JsonSerializerOptions Json = new() { NumberHandling = JsonNumberHandling.AllowNamedFloatingPointLiterals };

    private readonly ProcessGroupOptions place = LauncherEnvironment.Read();
    private readonly GpuTraining training;
    private long lastStepTime;

    public GpuWorker() => training = new(place.WorldSize, RankDevice.Choose());

    /// <summary>Returns the result in a line of a worker's output; null for any other line.</summary>
    public static (string Name, GpuResult Result)? Parse(string line) =>
        line.Split('\t') is [Marker, var name, var json] ? (name, JsonSerializer.Deserialize<GpuResult>(json, Json)!) : null;

    public async Task<int> RunAsync(GpuJob job)
    {
        if (job == GpuJob.Elastic)
        {
            Report(GpuTraining.Ddp, await Failing(ProcessSignal.Kill).RunElasticAsync());
            return 0;
        }

        await using ProcessGroup group = await ProcessGroup.InitializeAsync(place);
        if (job is GpuJob.Kill or GpuJob.Freeze)
        {
            return await LoseRankAsync(group, job == GpuJob.Kill ? ProcessSignal.Kill : ProcessSignal.Stop);
        }

        if (job == GpuJob.Nccl) TestCalls(group);
        else Report(Cpu, await (training with { Device = CPU }).RunAloneAsync());
        await TrainAllAsync(group, "", default);
        if (job == GpuJob.Nccl)
        {
            var delay = TimeSpan.FromMilliseconds(5);
            await TrainAllAsync(group, Repeated, default);
            await TrainAllAsync(group, SlowCompute, (delay, default));
            await TrainAllAsync(group, SlowNccl, (default, delay));
        }

        MeasureBandwidth(group);
        await MeasureMemoryAsync(group);
        if (job == GpuJob.Host) TestKernels(group);
        return 0;
    }

    private void TestKernels(ProcessGroup group)
    {
        foreach (GpuKernels kernels in GpuKernels.All)
        {
            GpuResult own = kernels.Measure(training.Device);
            IEnumerable<GpuResult> all = group.GatherObjects(own);
            Report(kernels.Name, all.MaxBy(static result => result.Values[0])!);
        }
    }

    private void TestCalls(ProcessGroup group)
    {
        var backend = NcclBackend.Open(group, training.Device, []);
        foreach (TensorCallKind kind in Enum.GetValues<TensorCallKind>().Except([TensorCallKind.Receive]))
        {
            Array.ForEach([float32, float64, float16, bfloat16], type => NcclSelfTest.Run(backend, training.Device, kind, type));
        }

        Report(SelfTest, new([], Nccl.Version()));
    }

    private async Task TrainAllAsync(ProcessGroup group, string variant, (TimeSpan, TimeSpan) delays)
    {
        NcclQueue.Delays = delays;
        foreach (string name in GpuTraining.Meshes(group.WorldSize).Keys) Report(name + variant, await training.RunAsync(group, name));
        NcclQueue.Delays = default;
    }

    private void MeasureBandwidth(ProcessGroup group)
    {
        var backend = TensorBackend.Of(group, training.Device);
        using Tensor buffer = zeros(BandwidthBytes / sizeof(float), device: training.Device);
        double seconds = Enumerable.Range(0, 5).Min(_ =>
        {
            group.Barrier();
            long start = Stopwatch.GetTimestamp();
            backend.Run(TensorCall.AllReduce(buffer));
            cuda.synchronize(training.Device);
            return Stopwatch.GetElapsedTime(start).TotalSeconds;
        });
        Report(Bandwidth, new([2.0 * (group.WorldSize - 1) / group.WorldSize * BandwidthBytes / seconds]));
    }

    // ZeRO-3 makes the most callbacks in a backward pass. LibTorch's cache could hide a small leak, so live tensors are counted too.
    private async Task MeasureMemoryAsync(ProcessGroup group)
    {
        const int warmUp = 20;
        List<(long Bytes, long Tensors)> used = [];
        await (training with { Steps = warmUp + MemorySteps, StepCompleted = Sample }).RunAsync(group, GpuTraining.Zero3);
        double[] growth = [Math.Max(0, used[^1].Bytes - used[0].Bytes), used.Max(static sample => sample.Tensors) - used[0].Tensors];
        group.AllReduce<double>(growth, ReduceOperation.Max);
        Report(Memory, new(growth));

        void Sample(StepInfo step)
        {
            if (step.Step >= warmUp) used.Add((CudaRuntime.UsedMemory(training.Device.index), Tensor.TotalCount));
        }
    }

    private async Task<int> LoseRankAsync(ProcessGroup group, ProcessSignal signal)
    {
        try
        {
            await Failing(signal).RunAsync(group, GpuTraining.Zero3);
        }
        catch (SkeinException error) when (lastStepTime != 0)
        {
            // This returns only if the abort has released the GPU.
            cuda.synchronize(training.Device);
            Report(Fault, new([group.Timeout.TotalSeconds], error.Message, Stopwatch.GetElapsedTime(lastStepTime).TotalSeconds));
        }

        // The launcher then ends the frozen rank.
        return ExitCodes.Failed;
    }

    /// <summary>Returns a job whose last rank sends itself a signal after a step.</summary>
    private GpuTraining Failing(ProcessSignal signal) => training with
    {
        StepCompleted = step =>
        {
            lastStepTime = Stopwatch.GetTimestamp();
            if (step.Step != FaultStep || place.Rank != place.WorldSize - 1 || place.Restarts > 0) return;
            SystemProcesses.Current.Send(Environment.ProcessId, signal);
        },
    };

    private void Report(string name, GpuResult result)
    {
        if (place.Rank == 0) Console.WriteLine($"{Marker}\t{name}\t{JsonSerializer.Serialize(result, Json)}");
    }
}
