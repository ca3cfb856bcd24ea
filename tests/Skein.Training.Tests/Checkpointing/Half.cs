using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using Skein.Training.Data;
using Skein.Training.Strategies.DataParallelism;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>
/// A training of twelve steps, of which all ranks' states after the sixth, in the midst of an epoch, are kept; or its second half, from
/// such a state on, in memory or on the disk.
/// </summary>
internal sealed record Half
{
    private const int Steps = 6;

    /// <summary>Where checkpoints are written; null for none.</summary>
    public CheckpointStorage? Storage { get; init; }

    /// <summary>The same as a folder.</summary>
    public string Folder { init => Storage = new FolderStorage(value); }

    public Func<nn.Module<Tensor, Tensor>> Model { get; init; } = static () => nn.Sequential(
        nn.Linear(20, 32), nn.Tanh(), nn.Linear(32, 16), nn.Tanh(), nn.Linear(16, 5));

    public Func<IReadOnlyList<Parameter>, optim.Optimizer> Optimizer { get; init; } = static parameters => optim.AdamW(parameters, 0.01);

    /// <summary>What one rank had at the end.</summary>
    /// <param name="Losses">Of the second half.</param>
    /// <param name="State">The whole model.</param>
    /// <param name="Middle">This rank's part of the state after the first half.</param>
    /// <param name="End">The position.</param>
    public sealed record Outcome(
        float[] Losses, Dictionary<string, float[]> State, IReadOnlyList<StateTensor> Middle, TrainingPosition End);

    /// <summary>The whole training, which leaves a checkpoint of its middle.</summary>
    public async Task<Outcome[]> Whole(string kind, int ranks)
    {
        Outcome[] outcomes = await On(kind, ranks, strategy => Train(strategy, null, isSecond: false));
        string end = $"step-{2 * Steps:D8}";
        Storage?.Delete(end, [.. Storage.Files(end).Keys]);
        return outcomes;
    }

    /// <summary>The second half, on other ranks with models of other values.</summary>
    /// <param name="kind">The strategy.</param>
    /// <param name="ranks">How many.</param>
    /// <param name="from">Null: from the checkpoint.</param>
    public Task<Outcome[]> Second(string kind, int ranks, TrainingState? from = null) =>
        On(kind, ranks, strategy => Train(strategy, from, isSecond: true));

    /// <summary>Goes on with <paramref name="from"/> on other ranks, and returns at once what each of them has.</summary>
    public Task<IReadOnlyList<StateTensor>[]> Restored(string kind, int ranks, TrainingState from) => On(kind, ranks, async strategy =>
    {
        using InMemoryDataset data = Models.Data();
        using nn.Module<Tensor, Tensor> model = Models.Seeded(2, Model);
        var trainer = new Trainer(model, Optimizer, Models.CrossEntropy) { Strategy = strategy, BatchSize = 24, Seed = 5 };
        trainer.Restore(from);
        await trainer.EvaluateAsync(data);
        IReadOnlyList<StateTensor> state = [.. trainer.State().Select(static part => part.Copy())];
        trainer.Optimizer!.Dispose();
        return state;
    });

    private async Task<Outcome> Train(Strategy strategy, TrainingState? from, bool isSecond)
    {
        using InMemoryDataset data = Models.Data();
        using nn.Module<Tensor, Tensor> model = Models.Seeded(isSecond ? 2 : 1, Model);
        IReadOnlyList<StateTensor> middle = [];
        Trainer? trainer = null;
        trainer = new Trainer(model, Optimizer, Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = 24,
            Seed = 5,
            MaxSteps = from is null ? null : Steps,
            Checkpoints = from is null
                && Storage is not null ? new CheckpointOptions(Storage) { EverySteps = Steps, Resume = isSecond } : null,
            StepCompleted = step =>
            {
                if (!isSecond && step.Step == Steps) middle = [.. trainer!.State().Select(static part => part.Copy())];
            },
        };
        if (from is not null) trainer.Restore(from);
        IReadOnlyList<float> losses = (await trainer.FitAsync(data, epochs: 3)).LossHistory;
        Dictionary<string, float[]> state = strategy.FullState(model).ToDictionary(
            static entry => entry.Name, static entry => entry.Value.detach().to(ScalarType.Float32).contiguous().data<float>().ToArray());
        trainer.Optimizer!.Dispose();
        return new Outcome([.. losses.TakeLast(Steps)], state, middle, trainer.Position);
    }

    /// <summary>Runs <paramref name="body"/> on every rank, with a strategy of that kind.</summary>
    public static Task<T[]> On<T>(string kind, int ranks, Func<Strategy, Task<T>> body) => RankThreads.Run(ranks, async group =>
    {
        await using DeviceMesh? mesh = kind.StartsWith("mesh", StringComparison.Ordinal) && group.WorldSize > 1
            ? await DeviceMesh.CreateAsync(group, MeshShape.Parse(kind is "mesh tensor" ? "dp=2,tp=2" : "dp=2,pp=2"))
            : null;
        using Strategy strategy = kind == "backup" ? await BackupWorkers.CreateAsync(group, backups: 1) : Create(kind, group, mesh);
        return await body(strategy);
    });

    private static Strategy Create(string kind, ProcessGroup group, DeviceMesh? mesh) => kind switch
    {
        "single" => new SingleProcess(),
        "tensor" => new TensorParallel(group, TensorParallelPlan.Mlp(Models.Mlp())),
        "mesh tensor" => new TensorParallel(
            mesh![MeshShape.Tensor], TensorParallelPlan.Mlp(Models.Mlp()), new ShardedDataParallel(mesh[MeshShape.Data])),
        "mesh pipeline" => new PipelineParallel(mesh![MeshShape.Pipeline], null, new DataParallel(mesh[MeshShape.Data])),
        "averaging" => new LocalSgd(group, new LocalSgdOptions { LocalSteps = 1 }),
        "diloco" => new LocalSgd(group, new LocalSgdOptions
        {
            LocalSteps = 4,
            Fragments = 2,
            OuterLearningRate = 0.7,
            OuterMomentum = 0.9,
            Compression = new CompressionOptions { Rules = CompressionRules.Parse("int8") },
        }),
        "choco" => new Gossip(group, new GossipOptions { Compression = CompressionSpec.Parse("topk:0.2"), ConsensusStep = 0.3 }),
        _ when kind.Split(' ') is ["ddp", var rules] => new DataParallel(group, new DataParallelOptions
        {
            // Several buckets, the last of which is not the first parameter's alone.
            BucketBytes = 2500,
            Compression = new CompressionOptions
            {
                Rules = CompressionRules.Parse(rules),
                Momentum = rules.StartsWith("topk", StringComparison.Ordinal) ? 0.5 : 0,
            },
        }),
        _ => Strategies.Create(kind, group),
    };
}
