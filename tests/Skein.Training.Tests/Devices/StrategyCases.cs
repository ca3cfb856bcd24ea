using Skein.Collectives;
using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.Training.Compression;
using Skein.Training.Data;
using Skein.Training.Strategies.DataParallelism;
using Skein.Training.Strategies.ParameterServers;
using Skein.Training.Tests.TensorParallelism;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>A strategy in a deterministic configuration.</summary>
/// <param name="Ranks">The number of ranks.</param>
/// <param name="Copies">Where it must copy between the device and the host.</param>
/// <param name="RunAsync">Trains with it.</param>
internal sealed record StrategyCase(int Ranks, ExpectedCopies Copies, Func<DeviceTraining, Task<Outcome[]>> RunAsync)
{
    public Func<nn.Module<Tensor, Tensor>> Model { get; init; } = static () => Models.Mlp();

    public Func<InMemoryDataset> Data { get; init; } = static () => Models.Data(DeviceTraining.Samples);

    public bool MatchesOneProcess { get; init; } = true;

    /// <summary>The largest difference between a GPU and the CPU.</summary>
    public double Tolerance { get; init; } = 1e-3;
}

/// <summary>Every strategy, with each option that changes how its tensors reach the host.</summary>
internal static class StrategyCases
{
    // For quantized values, which may be rounded the other way.
    private const double Coarse = 5e-2;

    private static readonly CompressionOptions Int8 = new() { Rules = CompressionRules.Parse("int8") };
    private static readonly ExpectedCopies Buffer = new("StagedBuffer"), Flat = new("FlatParameters"), Tensors = new("TensorCollectives");
    private static readonly ExpectedCopies Buckets = new("DeviceBucket"), Shards = new("ShardedUnit GradientReducer");
    private static readonly ExpectedCopies Servers = new("HostParameters StepGradients", "HostParameters");

    public static IReadOnlyDictionary<string, StrategyCase> All { get; } = new Dictionary<string, StrategyCase>
    {
        ["single process"] = new(1, new(""), static async training => [await training.RunAsync(0, static _ => new SingleProcess())]),
        ["ddp"] = Named("ddp", Buckets),
        ["ddp, overlapped"] = Named("overlap", Buckets),
        ["ddp, bfloat16"] = Named("ddp", Buckets) with { Model = Bfloat16, MatchesOneProcess = false, Tolerance = Coarse },
        ["ddp, compressed"] = Lossy(Of(Buffer, static group => new DataParallel(group, new DataParallelOptions { Compression = Int8 }))),
        ["ddp, SyncBatchNorm"] = new(2, Tensors, static training => training.RunAsync(2, WithSyncBatchNorm))
        {
            Model = static () => nn.Sequential(nn.Linear(20, 16), nn.BatchNorm1d(16), nn.Tanh(), nn.Linear(16, 5)),
            // The micro-batches of one process hold other samples.
            MatchesOneProcess = false,
        },
        ["backup workers"] = new(2, new("BackupWorkers"), WithLateRankAsync) { MatchesOneProcess = false },
        ["zero 1"] = Named("zero1", Shards),
        ["zero 2"] = Named("zero2", Shards),
        ["zero 2, offloaded"] = Of(Shards, static group =>
            new ShardedDataParallel(group, new ShardedOptions { Stage = ZeroStage.Gradients, OffloadOptimizer = true })),
        ["zero 3"] = Named("zero3", Shards),
        ["zero 3, bfloat16"] = Named("zero3", Shards) with { Model = Bfloat16, MatchesOneProcess = false, Tolerance = Coarse },
        ["zero 3, recomputed"] = Language(Mesh("dp=2", Shards, new() { Sharded = new(), ActivationCheckpointing = true })),
        ["pipeline"] = Language(Named("pipeline", new("BoundaryExchange TiedParameters"))),
        ["pipeline, zero bubble"] = Of(new("BoundaryExchange"), static group =>
            new PipelineParallel(group, new PipelineOptions { Schedule = PipelineSchedule.ZeroBubble })),
        ["pipeline, interleaved"] =
            Deep(Mesh("pp=3", new("BoundaryExchange"), new() { Pipeline = new() { Schedule = PipelineSchedule.Interleaved(2) } })),
        ["tensor, uneven"] = new(3, Tensors, static training => training.RunAsync(
            3, static (group, _) => new TensorParallel(group, new(new TensorParallelRule("2", TensorParallelKind.Head)))))
        {
            Model = static () => nn.Sequential(nn.Linear(20, 16), nn.Tanh(), nn.Linear(16, 5)),
        },
        ["tensor"] = Language(Of(Tensors, static group => new TensorParallel(group, Plan))),
        ["sequence"] = Language(Of(Tensors, static group => new TensorParallel(group, Plan with { SequenceParallel = true }))),
        ["mesh dp, pp"] = Mesh("dp=2,pp=2", new("BoundaryExchange DeviceBucket"), new()),
        ["mesh dp, pp, sharded"] = Language(Mesh("dp=2,pp=2", Shards, new() { Sharded = new() })),
        ["mesh dp, tp"] = Language(Mesh("dp=2,tp=2", Shards, new() { Tensor = Plan, Sharded = new() })),
        ["mesh pp, tp"] = Language(Mesh("pp=2,tp=2", new("BoundaryExchange TensorCollectives"), new() { Tensor = Plan })),
        ["local sgd"] = Named("local", Buffer) with { MatchesOneProcess = false },
        ["diloco, compressed"] =
            Lossy(Of(Buffer, static group => new LocalSgd(group, LocalSgdOptions.DiLoCo(2) with { Fragments = 2, Compression = Int8 }))),
        ["gossip"] = Named("gossip", Flat) with { MatchesOneProcess = false },
        ["gossip, compressed"] =
            Lossy(Of(Flat, static group => new Gossip(group, new GossipOptions { Compression = CompressionSpec.Parse("int8") }))),
        // With more peers, the order of messages changes the result.
        ["gossip push"] = new(1, Flat, static training => WithGossipPushAsync(training, 1)),
        ["servers, bsp"] = new(2, Servers, static training => WithServersAsync(training, "bsp", 2)),
        ["servers, async"] = new(1, Servers, static training => WithServersAsync(training, "async", 1)),
        ["servers, overlapped"] = new(2, new("EarlyGradients", ""), static training =>
            WithServersAsync(training with { Accumulation = 1 }, "bsp", 2, overlap: true))
        {
            Model = static () => nn.Sequential(nn.Linear(20, 300), nn.Tanh(), nn.Linear(300, 300), nn.Tanh(), nn.Linear(300, 5)),
        },
        ["servers, by host"] = new(2, new("HostAggregatedServers", "HostParameters Replicas"), WithOneHostAsync),
    };

    private static TensorParallelPlan Plan => TensorParallelPlan.Transformer(Transformer.Heads);

    public static Task<Outcome[]> WithGossipPushAsync(DeviceTraining training, int peers) => Peers.Run(peers, async place =>
    {
        GossipPush strategy = await GossipPush.JoinAsync(place);
        return await training.RunAsync(place.Rank, _ => strategy);
    });

    private static nn.Module<Tensor, Tensor> Bfloat16() => Models.Mlp().to(ScalarType.BFloat16);

    private static StrategyCase Of(ExpectedCopies copies, Func<ProcessGroup, Strategy> create) =>
        new(2, copies, training => training.RunAsync(2, (group, _) => create(group)));

    private static StrategyCase Named(string kind, ExpectedCopies copies) => Of(copies, group => Strategies.Create(kind, group));

    private static StrategyCase Lossy(StrategyCase exact) => exact with { MatchesOneProcess = false, Tolerance = Coarse };

    private static StrategyCase Deep(StrategyCase other) =>
        other with { Model = static () => nn.Sequential(Enumerable.Range(0, 6).Select(static _ => nn.Linear(20, 20))) };

    private static StrategyCase Language(StrategyCase other) =>
        other with { Model = static () => new Transformer(blocks: 1), Data = static () => Transformer.Data(DeviceTraining.Samples) };

    private static StrategyCase Mesh(string axes, ExpectedCopies copies, MeshOptions options)
    {
        var shape = MeshShape.Parse(axes);
        return new(shape.WorldSize, copies, training => RankThreads.Run(shape.WorldSize, null, async group =>
        {
            await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, shape);
            return await training.RunAsync(group.Rank, model => MeshStrategy.Create(mesh, model, options));
        }, training.Group));
    }

    private static DataParallel WithSyncBatchNorm(ProcessGroup group, nn.Module model)
    {
        SyncBatchNorm.Convert(model, group);
        return new DataParallel(group, new DataParallelOptions { Overlap = false });
    }

    // Rank 1 waits until rank 0 has taken all steps, so that it is late for each of them.
    private static async Task<Outcome[]> WithLateRankAsync(DeviceTraining training)
    {
        using var done = new ManualResetEventSlim();
        long steps = training.Epochs * DeviceTraining.Samples / DeviceTraining.BatchSize;
        return await RankThreads.Run(2, async group =>
        {
            BackupWorkers strategy = await BackupWorkers.CreateAsync(group, backups: 1);
            DeviceTraining own = group.Rank == 0 ? training with { StepCompleted = Release } : training with { Loss = LateLoss };
            return await own.RunAsync(group.Rank, _ => strategy);
        });

        void Release(StepInfo step)
        {
            if (step.Step == steps) done.Set();
        }

        Tensor LateLoss(Tensor output, Tensor labels)
        {
            Assert.True(done.Wait(TimeSpan.FromMinutes(2)));
            return training.Loss(output, labels);
        }
    }

    private static async Task<Outcome[]> WithServersAsync(DeviceTraining training, string consistency, int workers, bool overlap = false)
    {
        await using TestServers servers = await StartServersAsync(consistency, workers);
        return await RankThreads.Run(workers, async group =>
        {
            var strategy = await ParameterServerStrategy.JoinAsync(servers.Options(group.Rank) with { Overlap = overlap });
            return await training.RunAsync(group.Rank, _ => strategy);
        });
    }

    private static async Task<Outcome[]> WithOneHostAsync(DeviceTraining training)
    {
        await using TestServers servers = await StartServersAsync("bsp", workers: 1);
        return await RankThreads.Run(2, async group =>
        {
            HostAggregatedServers strategy = await HostAggregatedServers.JoinAsync(group, 2, servers.Options(0));
            return await training.RunAsync(group.Rank, _ => strategy);
        });
    }

    private static Task<TestServers> StartServersAsync(string consistency, int workers) => TestServers.StartAsync(new JobSettings
    {
        Servers = 1,
        Workers = workers,
        Consistency = consistency,
        Optimizer = ServerOptimizerOptions.Parse("momentum"),
        TimeoutSeconds = 120,
    });
}
