using System.Collections.Concurrent;
using Skein.Collectives;
using Skein.Core;
using Skein.Training.Checkpointing;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Runs programs with a <see cref="DistributedLoop"/> on threads. Nothing here draws from the generator that they share.</summary>
internal sealed class LoopKit : IDisposable
{
    /// <summary>With batches of 8, the last one has a single sample.</summary>
    public const int Samples = 25;

    public const int BatchSize = 8;

    private readonly ConcurrentQueue<string> lines = [];

    public string Folder { get; } = Directory.CreateTempSubdirectory("skein-loop-").FullName;

    /// <summary>The ZeRO stage; 0 for data parallel.</summary>
    public int Zero { get; set; }

    /// <summary>Replaces the strategy of <see cref="Zero"/>.</summary>
    public Func<ProcessGroup, Strategy>? Strategy { get; set; }

    /// <summary>Whether the ranks act as if they were on different hosts.</summary>
    public bool IsOnNetwork { get; set; }

    public CheckpointOptions? Checkpoints { get; set; }

    public ElasticSize? Elastic { get; set; }

    public bool Restarts { get; set; }

    public string[] Lines => [.. lines];

    public string[] Warnings => [.. lines.Where(static line => line.StartsWith("warning:", StringComparison.Ordinal))];

    public static Tensor Features => (arange(Samples * 4, dtype: float32) * 0.7).sin().reshape(Samples, 4);

    public static Tensor Labels => Features.sum(1, keepdim: true).square();

    public static T Initialize<T>(T model, double phase = 0)
        where T : nn.Module
    {
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        foreach (Parameter parameter in model.parameters())
        {
            parameter.copy_(((arange(parameter.numel(), dtype: float32) * 1.3) + ++phase).cos().reshape(parameter.shape) * 0.5);
        }

        return model;
    }

    public static Sequential CreateModel(bool hasBatchNorm = false) => Initialize(nn.Sequential(
        nn.Linear(4, 6, hasBias: !hasBatchNorm), hasBatchNorm ? nn.BatchNorm1d(6) : nn.Identity(), nn.Tanh(), nn.Linear(6, 1)));

    public static IterableDataLoader CreateLoader(int batchSize = BatchSize, int? seed = null) =>
        utils.data.DataLoader(utils.data.TensorDataset(Features, Labels), batchSize, shuffle: seed is not null, seed: seed);

    public static Tensor Loss(nn.Module<Tensor, Tensor> model, IList<Tensor> batch) =>
        nn.functional.mse_loss(model.call(batch[0]), batch[1]);

    /// <summary>The step of a program without Skein.</summary>
    public static float StepAlone(Tensor loss, optim.Optimizer optimizer, double? maxNorm = null)
    {
        optimizer.zero_grad();
        loss.backward();
        if (maxNorm is { } limit) nn.utils.clip_grad_norm_(optimizer.parameters(), limit);
        optimizer.step();
        return loss.ToSingle();
    }

    public static float[] ValuesOf(params nn.Module[] models) =>
        [.. models.SelectMany(static model => model.state_dict().Values).SelectMany(static value => value.to(float32).data<float>())];

    public static void AssertClose(IEnumerable<float> expected, IEnumerable<float> actual) =>
        Assert.Equal(expected, actual, static (a, b) => Math.Abs(a - b) <= 2e-5 * Math.Max(1, Math.Abs(a)));

    /// <summary>Returns the whole model's values through a file, which works under every strategy. Only the main rank gets them.</summary>
    public float[] SaveValues(DistributedLoop loop, nn.Module blank)
    {
        string path = Path.Combine(Folder, "model.bin");
        loop.Save(path);
        return loop.IsMain ? ValuesOf(blank.load(path)) : [];
    }

    public CheckpointOptions SaveEvery(int steps, bool resumes = false) =>
        new(Path.Combine(Folder, "checkpoints")) { EverySteps = steps, Resume = resumes, IsSynchronous = true };

    public async Task<T[]> RunAsync<T>(int ranks, Func<DistributedLoopOptions, T> program)
    {
        await using var job = new ThreadJob(ranks, Elastic);
        return await job.RunAsync(
            async place =>
            {
                HostProcess.Enter(lines.Enqueue, handlesSignals: false);
                await Task.CompletedTask;
                place = place with { StandsForCluster = IsOnNetwork };
                return program(new() { Group = place, Strategy = Strategy ?? CreateStrategy, Checkpoints = Checkpoints });
            },
            Restarts);
    }

    public void Dispose() => Directory.Delete(Folder, recursive: true);

    private Strategy CreateStrategy(ProcessGroup group) =>
        Zero == 0 ? new DataParallel(group) : new ShardedDataParallel(group, new() { Stage = (ZeroStage)Zero });
}
