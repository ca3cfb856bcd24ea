using System.Globalization;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.Training.Models;
using Skein.Training.Planning;
using Skein.Training.Strategies;
using TorchSharp.Modules;

namespace Skein.Jobs.Strategies;

/// <summary>The strategies <c>sharded</c>, <c>pipeline</c>, <c>tensor</c> and <c>mesh</c>: workers partition the model.</summary>
internal sealed class MeshTraining : TrainStrategy
{
    public const string Sharded = "sharded";
    public const string Pipeline = "pipeline";
    public const string Tensor = "tensor";
    public const string Mesh = "mesh";

    private const string Estimated = "estimated";
    private const string Profiled = "profiled";
    private const int MaxRanksListed = 16;

    /// <summary>The options that apply only if the mesh has a certain axis, with that axis.</summary>
    public static IReadOnlyDictionary<string, string> Needs { get; } = new Dictionary<string, string>
    {
        ["--schedule"] = "a pipeline: --strategy pipeline, or a mesh with pp above 1",
        ["--micro-batches"] = "a pipeline (elsewhere --gradient-accumulation splits a step)",
        ["--split"] = "a pipeline: --strategy pipeline, or a mesh with pp above 1",
        ["--sequence-parallel"] = "tensor parallel workers: --strategy tensor, or a mesh with tp above 1",
        ["--offload-optimizer"] = "--zero",
    };

    public static IReadOnlyList<StrategyKind> Kinds { get; } =
    [
        KindOf(Sharded, StrategySet.Sharded, static (_, workers) => new MeshShape(data: workers)),
        KindOf(Pipeline, StrategySet.Pipeline, static (_, workers) => new MeshShape(pipeline: workers)),
        KindOf(Tensor, StrategySet.Tensor, static (_, workers) => new MeshShape(tensor: workers)),
        KindOf(Mesh, StrategySet.Mesh, ReadShape),
    ];

    private readonly MeshShape shape;
    private readonly ZeroStage? zero;
    private readonly PipelineSchedule? schedule;
    private readonly IReadOnlyList<int>? split;
    private readonly JobSpec spec;

    private MeshTraining(string name, MeshShape shape, JobSpec spec, ValidatedJob asked)
        : base(name)
    {
        this.shape = shape;
        this.spec = spec;
        zero = (ZeroStage?)spec.Zero ?? (name == Sharded ? ZeroStage.Parameters : null);
        bool pipelined = shape[MeshShape.Pipeline] > 1 || name == Pipeline;
        DividesLayers = name == Tensor || shape[MeshShape.Tensor] > 1;
        CheckNeeded(pipelined, ["--schedule", "--micro-batches", "--split"]);
        CheckNeeded(DividesLayers, ["--sequence-parallel"]);
        CheckNeeded(zero is not null, ["--offload-optimizer"]);
        schedule = pipelined ? PipelineSchedule.Parse(spec.Schedule ?? "1f1b") : null;
        string? layers = spec.Split;
        split = layers is null or Estimated or Profiled ? null : ReadSplit(layers, shape[MeshShape.Pipeline], schedule!.Chunks);
        bool compresses = DataParallelTraining.Compresses(asked);
        Traits = DeclaredTraits.ForMesh(ComposeTraits(compresses), partitionsModel: pipelined || DividesLayers);
        if (compresses && zero is not null)
        {
            throw new UsageException(
                $"--compression is {asked.Compression!.Rules}, but --zero shards the gradients, and sharded gradients cannot be "
                + "compressed: remove one of the two options");
        }
    }

    public override StrategyTraits Traits { get; }

    private bool DividesLayers { get; }

    public override bool InspectsModel => schedule is not null || DividesLayers;

    public override bool CommunicatesBy(string option) => option switch
    {
        "--gradient-accumulation" => InspectsModel || zero >= ZeroStage.Gradients,
        "--activation-checkpointing" => DividesLayers,
        _ => false,
    };

    public override int DataWorkers(int worldSize) => shape[MeshShape.Data];

    public override PlanLayout DescribeLayout(int worldSize) =>
        base.DescribeLayout(worldSize) with { PipelineStages = schedule is null ? null : shape[MeshShape.Pipeline] };

    public override TrainConfiguration Describe(TrainConfiguration configuration) => configuration with
    {
        Mesh = shape.ToString(),
        Zero = zero,
        Schedule = schedule?.ToString(),
        Split = split,
        SequenceParallel = spec.SequenceParallel,
        ActivationCheckpointing = spec.ActivationCheckpointing,
        OffloadOptimizer = spec.OffloadOptimizer,
    };

    public override void CheckModel(PreparedJob job)
    {
        if (!InspectsModel) return;
        ModelStructure structure = InspectModel(job);
        if (FindObstacle(structure, shape) is { } obstacle) throw Refuse(job, obstacle, Advise(structure));
        if (!spec.SequenceParallel || structure.CoversParameters) return;
        throw new UsageException($"--sequence-parallel needs a transformer, which {job.Model} is not: remove that option");
    }

    public override async Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        DeviceMesh mesh = await DeviceMesh.CreateAsync(worker.Group!, shape);
        try
        {
            Strategy strategy = MeshStrategy.Create(mesh, worker.Model, Options(worker));
            return new JoinedStrategy(worker, strategy)
            {
                Notice = worker.Options.Context.Host.Verbose ? mesh.Describe(MaxRanksListed) : null,
                BytesSent = () => mesh.BytesSent,
                Choice = () => worker.Options.Compression is null ? null : DataParallelTraining.Choice(worker.Options, Copies(strategy)),
                Report = summary => Report(summary, strategy, worker.Options),
                Beneath = mesh,
            };
        }
        catch
        {
            await mesh.DisposeAsync();
            throw;
        }
    }

    private static StrategyKind KindOf(string name, StrategySet flag, Func<JobSpec, int, MeshShape> shapeOf) =>
        new(name, flag, (spec, asked) => Read(new MeshTraining(name, shapeOf(spec, asked.WorldSize), spec, asked), asked));

    private static MeshTraining Read(MeshTraining training, ValidatedJob asked)
    {
        training.CheckOptions(asked);
        return training;
    }

    // In the order in which MeshStrategy nests them.
    private StrategyTraits ComposeTraits(bool compresses)
    {
        StrategyTraits traits =
            zero is null ? DeclaredTraits.ForDataParallel(compresses) : DeclaredTraits.ForSharded(zero == ZeroStage.Parameters);
        if (DividesLayers) traits = DeclaredTraits.ForTensorParallel(traits, shape[MeshShape.Tensor]);
        return schedule is null ? traits : DeclaredTraits.ForModelParallel(traits, shape[MeshShape.Pipeline]);
    }

    private void CheckOptions(ValidatedJob asked)
    {
        // An elastic job that has shrunk to one replica may grow again.
        bool mayHaveReplicas = shape[MeshShape.Data] > 1 || asked.Elastic?.Most >= 2 * asked.WorldSize;
        if (asked.Compression is { Rules: var rules } && !mayHaveReplicas)
        {
            throw new UsageException(
                $"--compression is {rules}, which applies only between data-parallel workers, but the mesh is {shape}: use a mesh with dp "
                + "above 1, or remove --compression");
        }

        if (Name is Pipeline or Tensor && asked.Elastic is { } size && size.Least < size.Most)
        {
            throw new UsageException(
                $"--elastic is {size}, but --strategy {Name} needs a fixed number of workers: use {size.Most}:{size.Most} "
                + $"to replace failed workers, or --strategy {Mesh} to vary the number of data-parallel replicas");
        }

        if (Traits.RefusesLora && asked.Lora is not null)
        {
            throw new UsageException("--lora does not work with tensor parallelism: use --strategy sharded, or a pipeline");
        }

        // The model's name already tells this, so no data is read for it.
        if (DividesLayers && asked.Workload.Choice(asked.Model).TensorPlan is null)
        {
            throw Refuse(asked, ModelStructure.NoTensorPlan, $"use {NameDataParallel()}");
        }

        if (Traits.ShardsModel && asked.Workload.Evaluate is not null)
        {
            throw new UsageException(
                $"evaluating {asked.Workload.Name} needs the whole model on one worker, which this strategy does not provide: use "
                + "--strategy ddp, or sharded with --zero 1 or 2");
        }
    }

    private ModelStructure InspectModel(PreparedJob job)
    {
        // A large transformer's weights are neither read nor drawn for this.
        using nn.Module<Tensor, Tensor> model = job is { HasCustomWorkload: false, Workload.Miniature: { } transformer }
            ? transformer.CreateOutline()
            : job.Data.CreateModel(job.Model);
        LoraSettings.Apply(job.Lora, model);
        var structure = ModelStructure.Of(model, DividesLayers ? job.Workload.Choice(job.Model).TensorPlan!(model) : null);
        // A pipeline passes one tensor from layer to layer.
        return model is MultiTensorModel ? structure with { TrainedLayers = null } : structure;
    }

    private string? FindObstacle(ModelStructure structure, MeshShape mesh)
    {
        string? obstacle = schedule is null ? null : structure.FindPipelineObstacle(mesh[MeshShape.Pipeline], schedule.Chunks, split);
        return obstacle ?? (DividesLayers ? structure.FindTensorObstacle(mesh[MeshShape.Tensor]) : null);
    }

    private UsageException Refuse(ValidatedJob job, string obstacle, string advice) =>
        new($"--strategy {Name} cannot train {job.Model}, because {obstacle}: {advice}");

    private string Advise(ModelStructure structure)
    {
        int stages = shape[MeshShape.Pipeline];
        bool suitsTensor = !DividesLayers || structure.FindTensorObstacle(shape[MeshShape.Tensor]) is null;
        if (suitsTensor && structure.FindPipelineObstacle(stages, schedule!.Chunks) is null) return "remove --split";
        if (suitsTensor && split is null && structure.FindPipelineObstacle(stages) is null) return "remove --schedule";
        string other = NameDataParallel();
        if (Name == Mesh || split is not null) return $"use {other}";
        for (int workers = shape.WorldSize - 1; workers > 1; workers--)
        {
            MeshShape smaller = Name == Pipeline ? new(pipeline: workers) : new(tensor: workers);
            if (FindObstacle(structure, smaller) is not null) continue;
            string elastic = spec.Elastic is null ? "" : $" --elastic {workers}:{workers}";
            return $"use --workers {workers}{elastic}, or {other}";
        }

        return $"use {other}";
    }

    private string NameDataParallel()
    {
        string[] given = [.. Needs.Keys.Append("--mesh").Append("--zero").Where(spec.Has)];
        return given.Length == 0 ? "--strategy ddp" : $"--strategy ddp without {string.Join(", ", given)}";
    }

    private static MeshShape ReadShape(JobSpec spec, int workers)
    {
        string text = spec.Mesh
            ?? throw new UsageException($"--strategy {Mesh} needs --mesh, for example --mesh dp={workers},pp=1,tp=1");
        var shape = MeshShape.Parse(text);
        int copy = shape[MeshShape.Pipeline] * shape[MeshShape.Tensor];
        // Workers come and go by whole copies of the model.
        if (spec.Elastic is not null && workers % copy == 0)
        {
            return new MeshShape(workers / copy, shape[MeshShape.Pipeline], shape[MeshShape.Tensor]);
        }

        shape.Validate(workers);
        return shape;
    }

    private void CheckNeeded(bool has, ReadOnlySpan<string> options)
    {
        foreach (string option in options)
        {
            if (!has && spec.Has(option)) throw new UsageException($"{option} needs {Needs[option]}");
        }
    }

    private static int[] ReadSplit(string text, int stages, int chunks)
    {
        int[] layers =
        [
            .. text.Split(',').Select(part =>
                int.TryParse(part, NumberStyles.None, CultureInfo.InvariantCulture, out int count) && count > 0
                    ? count
                    : throw new UsageException(
                        $"--split is '{text}': expected {Estimated}, {Profiled}, or the number of layers in each stage (or chunk), for "
                        + "example 3,4")),
        ];
        int all = stages * chunks;
        return layers.Length == all
            ? layers
            : throw new UsageException(
                $"--split is '{text}', which lists {layers.Length} chunks, but there are {stages} stages * {chunks} chunks each = {all}: "
                + "pass one layer count per chunk");
    }

    private MeshOptions Options(Worker worker)
    {
        PreparedJob asked = worker.Options;
        PipelineBalance balance = spec.Split == Profiled ? PipelineBalance.Profiled : PipelineBalance.Estimated;
        return new MeshOptions
        {
            Data = DataParallelTraining.Options(asked),
            Sharded = zero is { } stage ? new ShardedOptions { Stage = stage, OffloadOptimizer = spec.OffloadOptimizer } : null,
            Tensor = DividesLayers
                ? asked.Workload.Choice(asked.Model).TensorPlan!(worker.Model) with { SequenceParallel = spec.SequenceParallel }
                : null,
            Pipeline = schedule is null
                ? null
                : new PipelineOptions { Schedule = schedule, LayersPerChunk = split, Balance = balance, Sample = MicroBatch(worker) },
        };
    }

    private Tensor MicroBatch(Worker worker)
    {
        PreparedJob asked = worker.Options;
        int count = Math.Max(1, asked.Plan.BatchSize / shape[MeshShape.Data] / asked.Plan.GradientAccumulation);
        Parameter first = worker.Model.parameters().First();
        // From one owner, because each would pad its sequences to another length.
        if (worker.Data.RowPartition is { } division) count = Math.Min(count, division.RangeOf(division.FindOwner(0)).Count);
        long[] indices = [.. Enumerable.Range(0, Math.Min(count, worker.Data.Count)).Select(static index => (long)index)];
        Tensor features = worker.Data.Collect(indices, SharedReading.Of(worker.Group)).Features.to(first.device);
        return features.is_floating_point() && worker.Model is not IFullPrecisionInput ? features.to(first.dtype) : features;
    }

    private TrainSummary Report(TrainSummary summary, Strategy strategy, PreparedJob asked)
    {
        var pipeline = strategy as PipelineParallel;
        if (asked.Compression is not null) summary = DataParallelTraining.Report(summary, Copies(strategy));
        return summary with
        {
            Mesh = shape.ToString(),
            Zero = (int?)zero,
            Schedule = schedule?.ToString(),
            MicroBatches = schedule is null ? null : asked.Plan.GradientAccumulation,
            BubbleFraction = Measured(pipeline?.BubbleFraction),
            SimulatedBubbleFraction = Measured(pipeline?.SimulatedBubbleFraction),
            TheoreticalBubbleFraction = schedule?.BubbleFraction(shape[MeshShape.Pipeline], asked.Plan.GradientAccumulation),
        };
    }

    /// <summary>Returns the strategy of the data-parallel workers, which is within the others.</summary>
    private static DataParallel Copies(Strategy strategy) => strategy switch
    {
        PipelineParallel pipeline => Copies(pipeline.Inner),
        TensorParallel tensor => Copies(tensor.Inner),
        _ => (DataParallel)strategy,
    };

    // The first steps are not measured, and there may be no others.
    private static double? Measured(double? fraction) => fraction is double.NaN ? null : fraction;
}
