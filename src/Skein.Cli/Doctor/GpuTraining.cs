using System.Diagnostics;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Elastic;
using Skein.Training.Replication;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Cli.Doctor;

/// <summary>A result that rank 0 of a <see cref="GpuWorker"/> job reports.</summary>
/// <param name="Values">The figures. For training: the loss of each step, then the distance that each parameter has moved.</param>
/// <param name="Text">For training: the checksum of its parameters.</param>
/// <param name="Seconds">For training: the time of its fastest step.</param>
internal sealed record GpuResult(double[] Values, string Text = "", double Seconds = 0);

/// <summary>A short seeded training of an MLP that every strategy can divide among a number of workers.</summary>
internal sealed record GpuTraining(int Workers, Device Device)
{
    public const string Ddp = "ddp", Zero3 = "zero-3";

    // Small buckets, so that several are sent during a backward pass.
    private static readonly DataParallelOptions Overlapped = new() { Overlap = true, BucketBytes = 1 << 16 };

    public int Steps { get; init; } = 4;

    public Action<StepInfo>? StepCompleted { get; init; }

    private int Width => Workers * Math.Max(1, 128 / Workers);

    private int BatchSize => 128 * Workers;

    /// <summary>Returns the mesh of each strategy to try, by name.</summary>
    public static Dictionary<string, string> Meshes(int workers)
    {
        Dictionary<string, string> meshes = new() { [Ddp] = $"dp={workers}", ["zero-1"] = $"dp={workers}", [Zero3] = $"dp={workers}" };
        if (workers > 1) (meshes["tensor"], meshes["pipeline"]) = ($"tp={workers}", $"pp={workers}");
        if (workers < 4 || workers % 2 != 0) return meshes;
        (meshes["ddp+pipeline"], meshes[$"{Zero3}+tensor"]) = ($"dp={workers / 2},pp=2", $"dp={workers / 2},tp=2");
        return meshes;
    }

    public async Task<GpuResult> RunAloneAsync() => await FitAsync(static _ => new SingleProcess());

    /// <exception cref="InvalidOperationException">The ranks end with different parameters.</exception>
    public async Task<GpuResult> RunAsync(ProcessGroup group, string strategy)
    {
        await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, MeshShape.Parse(Meshes(Workers)[strategy]));
        GpuResult result = await FitAsync(model => MeshStrategy.Create(mesh, model, new()
        {
            Data = Overlapped,
            Sharded = strategy.StartsWith(Zero3, StringComparison.Ordinal) ? new()
                : strategy == "zero-1" ? new() { Stage = ZeroStage.OptimizerState }
                : null,
            Tensor = mesh.Shape[MeshShape.Tensor] > 1 ? TensorParallelPlan.Mlp(model) : null,
        }));
        return group.GatherObjects(result.Text).All(result.Text.Equals)
            ? result
            : throw new InvalidOperationException($"the ranks' parameters differ after training with {strategy}");
    }

    /// <exception cref="InvalidOperationException">No worker was lost, so that nothing was tested.</exception>
    public async Task<GpuResult> RunElasticAsync()
    {
        Sequential model = null!;
        using InMemoryDataset data = CreateData();
        await using var elastic = new ElasticTrainer<(Tensor, Tensor)>(
            group => CreateTrainer(new DataParallel(group, Overlapped), model = CreateModel().to(Device), StepCompleted));
        TrainingReport report = await elastic.FitAsync(data, Steps);
        return elastic.Report.Generations.Count > 1
            ? Summarize(report, elastic.Trainer!.Strategy, model)
            : throw new InvalidOperationException("the elastic job lost no worker");
    }

    private async Task<GpuResult> FitAsync(Func<Sequential, Strategy> create)
    {
        using InMemoryDataset data = CreateData();
        using Sequential model = CreateModel().to(Device);
        await using Strategy strategy = create(model);
        List<long> times = [Stopwatch.GetTimestamp()];
        Trainer trainer = CreateTrainer(strategy, model, StepCompleted + (_ => times.Add(Stopwatch.GetTimestamp())));
        TrainingReport report = await trainer.FitAsync(data, Steps);
        return Summarize(report, strategy, model) with { Seconds = times.Zip(times.Skip(1), Stopwatch.GetElapsedTime).Min().TotalSeconds };
    }

    private Trainer CreateTrainer(Strategy strategy, Sequential model, Action<StepInfo>? completed) =>
        new(model, static parameters => optim.SGD(parameters, 0.5), static (output, labels) => nn.functional.mse_loss(output, labels))
        {
            Strategy = strategy,
            BatchSize = BatchSize,
            GradientAccumulation = strategy is PipelineParallel ? 2 * Workers : 1,
            StepCompleted = completed,
        };

    private InMemoryDataset CreateData()
    {
        random.manual_seed(1);
        return new InMemoryDataset(randn(BatchSize, Width), rand(BatchSize, Width));
    }

    private Sequential CreateModel()
    {
        random.manual_seed(2);
        return nn.Sequential(Enumerable.Range(0, (4 * Workers) - 1).Select(Layer).ToArray());

        nn.Module<Tensor, Tensor> Layer(int index)
        {
            if (index % 2 == 1) return nn.Tanh();
            Linear linear = nn.Linear(Width, Width);
            // With the default initialization, the gradients of the first layers would vanish.
            nn.init.xavier_normal_(linear.weight);
            return linear;
        }
    }

    private GpuResult Summarize(TrainingReport report, Strategy strategy, Sequential model)
    {
        using Sequential initial = CreateModel();
        (List<double> values, ulong hash) = ([.. report.LossHistory], 0);
        Dictionary<string, Tensor> before = initial.state_dict();
        foreach ((string name, Tensor value) in strategy.FullParameters(model))
        {
            using DisposeScope scope = NewDisposeScope();
            values.Add((value.detach().cpu() - before[name]).norm().ToDouble());
            hash = Replicas.Hash(value, hash);
        }

        return new([.. values], $"{hash:x16}");
    }
}
