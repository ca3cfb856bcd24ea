using System.Runtime.InteropServices;
using Skein.Jobs.Results;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Workloads;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Faults;

/// <summary>The stages of a <see cref="MeasuredJob"/>, in order.</summary>
internal enum MeasuredStage
{
    Start,
    Step,
    Checkpoint,
    Recovery,
}

/// <summary>What a rank uses in one stage.</summary>
/// <param name="Requests">The most store requests of any rank.</param>
/// <param name="Sent">The most bytes that any rank sends, in models.</param>
/// <param name="Sockets">The most sockets that any rank has open afterwards.</param>
/// <param name="Held">The mean memory afterwards, in models. Threads share one heap, so there is no figure for each.</param>
internal readonly record struct RankCost(int Requests, double Sent, int Sockets, double Held)
{
    public override string ToString() => $"{Requests,3} requests, {Sent,5:F1} sent, {Sockets,3} sockets, {Held,5:F1} held";
}

/// <summary>Trains with a host for each worker, saves once, loses a worker if the job is elastic, and measures each stage.</summary>
internal sealed class MeasuredJob(StrategyVariant variant, string? compression, int workers, string folder)
{
    private const string Name = "measured-growth";
    private const int Width = 64, Layers = 16, BatchSize = 64, Round = 4;
    private const double ModelBytes = sizeof(float) * Layers * Width * (Width + 1);

    // The first round is that of the steps, and the second has the checkpoint too.
    private const int SavedStep = 2 * Round, KilledStep = SavedStep + 1, Steps = KilledStep + Round + 1;

    private static Action<long>? beforeStep;

    private readonly Dictionary<MeasuredStage, RankCost> costs = [];
    private readonly MeasuredStage[] stages = new MeasuredStage[workers];
    private readonly long[] roundBytes = new long[workers];
    private readonly int[] fits = new int[workers];
    private long emptyMemory;

    static MeasuredJob()
    {
        NativeLibTorch.Load();
        var plan = new TensorParallelPlan(new("0", TensorParallelKind.Column), new("1", TensorParallelKind.Row));
        Workload.Register(new()
        {
            Name = Name,
            Description = "A model that outweighs the messages about it",
            Models = [new("mlp", static _ => CreateModel(), TensorPlan: _ => plan)],
            PrepareAsync = static _ => Task.FromResult(new TrainingData(CreateData(Steps * BatchSize), CreateData(BatchSize))),
            Objective = new Objective(static (output, labels) => nn.functional.mse_loss(output, labels)),
            Defaults = new Hyperparameters(1, BatchSize, "adam", 0.001),
            LearningRateSchedule = static (step, _) =>
            {
                beforeStep?.Invoke(step);
                return 1;
            },
        });
    }

    private bool IsElastic => !variant.MayRefuse.Contains("--elastic");

    public async Task<Dictionary<MeasuredStage, RankCost>> RunAsync()
    {
        emptyMemory = MeasureMemory();
        int disks = 0;
        // A long timeout makes the heartbeats rare, so that they add little to the measured costs.
        await using var cluster = new ThreadCluster(Describe(), workers, TimeSpan.FromMinutes(25))
        {
            HasSeparateHosts = true,
            ChangeCheckpoints = settings => variant.DividesState
                ? settings
                : settings with { Storage = new HostDisk(Path.Combine(folder, $"disk{Interlocked.Increment(ref disks)}")) },
        };
        using var network = new NetworkUsage(workers, () => cluster.IsInWorker ? cluster.CurrentWorker : null);
        // A mesh loses a whole replica. The ranks after the victims all get other numbers.
        int[] victims = !IsElastic ? [] : variant.Strategy == "mesh" ? [0, 1] : [1];
        using var arrivals = new Barrier(workers);
        cluster.Entering = (worker, phase) => fits[worker] += phase == JobPhase.Fit ? 1 : 0;
        beforeStep = step =>
        {
            int worker = cluster.CurrentWorker;
            while (cluster.IsInWorker && HasEndedStage(worker, step))
            {
                bool losesVictims = EndStage(worker, network) == MeasuredStage.Checkpoint && IsElastic;
                if (losesVictims) Assert.True(arrivals.SignalAndWait(Ranks.Limit));
                if (losesVictims && victims.Contains(worker)) cluster.Kill(worker);
            }
        };

        Exception?[] ends = await cluster.RunAsync();

        beforeStep = null;
        Assert.All(ends.Where((_, worker) => !victims.Contains(worker)), Assert.Null);
        Assert.NotEmpty(Directory.GetDirectories(folder, "step-*", SearchOption.AllDirectories));
        Assert.Contains(IsElastic ? MeasuredStage.Recovery : MeasuredStage.Checkpoint, costs);
        return costs;
    }

    private static Sequential CreateModel() => nn.Sequential(Enumerable.Range(0, Layers).Select(static _ => nn.Linear(Width, Width)));

    private static InMemoryDataset CreateData(int rows)
    {
        Tensor features = arange(rows * Width, float32).sin_().view(rows, Width);
        return new(features, features);
    }

    private static long MeasureMemory()
    {
        GC.Collect();
        GC.WaitForPendingFinalizers();
        HeapInfo heap = ReadHeapInfo();
        return GC.GetTotalMemory(forceFullCollection: false) + heap.Mapped + heap.Allocated;
    }

    [DllImport("libc", EntryPoint = "mallinfo2")]
    private static extern HeapInfo ReadHeapInfo();

    private JobSpec Describe()
    {
        JobSpec job = variant.Configure(new() { Workload = Name, RunDirectory = Path.Combine(folder, "run") }) with
        {
            Compression = compression,
            CheckpointEvery = SavedStep,
            CheckpointSync = true,
            Elastic = IsElastic ? $"{workers / 2}:{workers}" : null,
        };
        if (variant.Strategy == "mesh") job = job with { Mesh = $"dp={workers / 2},pp=2" };
        return IsElastic && variant.DividesState ? job with { Redundancy = "1", RedundancyEvery = Round } : job;
    }

    private bool HasEndedStage(int worker, long step) => stages[worker] switch
    {
        MeasuredStage.Start => step >= KilledStep - (2 * Round),
        MeasuredStage.Step => step >= KilledStep - Round,
        MeasuredStage.Checkpoint => step >= KilledStep,
        MeasuredStage.Recovery => fits[worker] > 1 && step > 0,
        _ => false,
    };

    private MeasuredStage EndStage(int worker, NetworkUsage network)
    {
        lock (costs)
        {
            MeasuredStage stage = stages[worker]++;
            (int requests, long bytes, int sockets) = network.Take(worker);
            if (stage == MeasuredStage.Step) roundBytes[worker] = bytes;
            if (stage == MeasuredStage.Checkpoint) bytes -= roundBytes[worker];
            double sent = bytes / ModelBytes / (stage == MeasuredStage.Step ? Round : 1);
            double held = costs.TryGetValue(stage, out RankCost max) ? max.Held : (MeasureMemory() - emptyMemory) / ModelBytes / workers;
            costs[stage] = new(Math.Max(max.Requests, requests), Math.Max(max.Sent, sent), Math.Max(max.Sockets, sockets), held);
            return stage;
        }
    }

    [StructLayout(LayoutKind.Explicit, Size = 80)]
    private readonly record struct HeapInfo([field: FieldOffset(32)] long Mapped, [field: FieldOffset(56)] long Allocated);
}
