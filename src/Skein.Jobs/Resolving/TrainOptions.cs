using Skein.Collectives;
using Skein.Collectives.Chaos;
using Skein.Collectives.Recording;
using Skein.Hosting;
using Skein.Training;
using Skein.Training.Compression;
using Skein.Training.Elastic;
using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>A validated <see cref="JobSpec"/>, with its values parsed and the workload's defaults filled in.</summary>
internal sealed record TrainOptions
{
    /// <summary>The job as specified. Options that need no parsing or default are read from here.</summary>
    public required JobSpec Spec { get; init; }

    public JobRunner Runner { get; init; } = new();

    /// <inheritdoc cref="JobRunner.Rows"/>
    public string? ProgramRows => Runner.Rows;

    /// <summary>Times the job in this process. All copies of these options share it.</summary>
    public PhaseClock Phases { get; init; } = new();

    /// <summary>This process's part in <c>status.json</c>. All copies of these options share it.</summary>
    public WorkerStatus Status { get; init; } = new();

    /// <summary>The values that Skein has chosen so far. All copies of these options share them, except those of a fold.</summary>
    public ResolvedValues Resolved { get; init; } = new();

    /// <summary>The stored values of the run that the job resumes; null for a new run.</summary>
    public ResumedRun? Resumed { get; init; }

    /// <summary>The checksum of the <see cref="BaseModel"/>; null without one, and until the data are prepared.</summary>
    public string? BaseChecksum { get; init; }

    /// <summary>The files and the version of a lake table that the driver of a function has read; null in any other process.</summary>
    public (byte[]? Listing, long? Version)? DriverData { get; init; }

    public required LearningTask Task { get; init; }

    /// <summary>The job's data in this process; null until they are prepared.</summary>
    public TaskData? Data { get; init; }

    /// <summary>What the trainer fits. Null for a task with a learner, whose job has none of the trainer's options.</summary>
    public required Workload? Network { get; init; }

    /// <summary>The <see cref="Network"/>, for code that only a trainer runs.</summary>
    public Workload Workload => Network!;

    /// <summary>The name of one of the workload's models.</summary>
    public required string Model { get; init; }

    /// <summary>The network's resolved defaults, before the options override them.</summary>
    public Recipe? Recipe { get; init; }

    /// <summary>The settings that train the network well.</summary>
    public Hyperparameters? Defaults { get; init; }

    public required StrategyKind StrategyKind { get; init; }

    /// <summary>The distribution strategy, with its own options.</summary>
    public TrainStrategy Strategy { get; init; } = new SingleTraining();

    /// <summary>The number of workers in the job, 1 or more.</summary>
    public required int WorldSize { get; init; }

    /// <summary>The range of world sizes of an elastic job. Null: always <see cref="WorldSize"/>.</summary>
    public required ElasticSize? Elastic { get; init; }

    /// <summary>The copies that workers keep of each other's state. Null: the strategy's default.</summary>
    public required Redundancy? Redundancy { get; init; }

    /// <summary>The number of passes over the training data, 1 or more.</summary>
    public int Epochs { get; init; } = 1;

    /// <summary>The step at which training ends before its epochs do: that of the option or of the recipe's budget; or null.</summary>
    public long? MaxSteps => Spec.MaxSteps is null || BudgetSteps < Spec.MaxSteps ? BudgetSteps : Spec.MaxSteps;

    /// <summary>The number of samples per optimizer step over all workers; those that share it divide it.</summary>
    public int BatchSize { get; init; }

    /// <summary>The optimizer, one of <see cref="OptimizerChoice.Names"/>.</summary>
    public string Optimizer { get; init; } = "none";

    /// <summary>The learning rate after the workload's warm-up, above 0.</summary>
    public double LearningRate { get; init; }

    /// <summary>The precision: <c>fp32</c>, <c>bf16</c>, <c>bf16-mixed</c> or <c>fp16-mixed</c>.</summary>
    public string Precision => PrecisionSettings.Read(Spec);

    /// <summary>The adapters to train. Null: the whole model is trained.</summary>
    public LoraOptions? Lora { get; init; }

    /// <summary>The number of micro-batches per worker and step, 1 or more.</summary>
    public required int GradientAccumulation { get; init; }

    /// <summary>The device: <c>cpu</c> or <c>cuda</c>.</summary>
    public string Device => Spec.Device ?? "cpu";

    /// <summary>Null: as the environment says, else automatic.</summary>
    public required TransportKind? Transport { get; init; }

    /// <summary>Null: as the environment says, else automatic.</summary>
    public required AllReduceAlgorithm? Algorithm { get; init; }

    /// <summary>The largest size of a gradient bucket in bytes.</summary>
    public required int BucketBytes { get; init; }

    /// <summary>The compression of gradients. Null: none.</summary>
    public required CompressionOptions? Compression { get; init; }

    /// <summary>The settings for saving and resuming.</summary>
    public required CheckpointSettings Checkpoints { get; init; }

    /// <summary>The seed of the initial parameters and of the order of the samples, 0 or more.</summary>
    public long Seed => Spec.Seed ?? 0;

    /// <summary>The rank that is slowed down, and the factor by which its computation takes longer. Null: none.</summary>
    public required (int Rank, double Factor)? Straggler { get; init; }

    /// <summary>The faults to inject. Null: none.</summary>
    public required FaultPlan? Faults { get; init; }

    /// <summary>The steps to trace. Null: none.</summary>
    public required TraceSteps? Trace { get; init; }

    /// <summary>Hang detection. Null: off.</summary>
    public required HangOptions? Hangs { get; init; }

    /// <summary>The destinations of live metrics.</summary>
    public required TelemetrySettings Telemetry { get; init; }

    /// <summary>The folder of the run's files. Null: <c>SKEIN_RUN_DIR</c>, else <c>runs/WORKLOAD-TIME</c>.</summary>
    public required string? RunDirectory { get; init; }

    /// <summary>The run directory's URL, if it has one. <see cref="RunDirectory"/> then becomes a staging directory.</summary>
    public string? RunUrl => RemoteRuns.RunUrl.OfJob(Spec.RunDirectory);

    /// <summary>Whether the job trains on the user's own data, from which Skein chooses the default hyperparameters.</summary>
    public bool HasOwnData => !Task.Traits.HasFixedDefaults;

    /// <summary>Whether the batch size need not divide among the workers: they are elastic, or it was chosen for the data.</summary>
    public bool AllowsUnevenShares => Elastic is not null || (Spec.BatchSize is null && HasOwnData);

    /// <summary>The workers' decision, if their strategy <see cref="TrainStrategy.MayFormGroup"/>.</summary>
    public OptionalGroup DataGroup { get; init; } = OptionalGroup.Unlaunched;

    /// <summary>Whether the workers are threads of this process; see <see cref="ThreadWorkers"/>.</summary>
    public bool UsesThreads { get; init; }

    /// <summary>These options before the world size and the strategy adjusted them; see <see cref="JobResolver.Resize"/>.</summary>
    public TrainOptions? Unsized { get; init; }

    // A larger batch keeps the recipe's number of steps.
    private long? BudgetSteps => Spec is { Epochs: null, DecaySteps: null } && Recipe?.SampleBudget is { } samples
        ? Math.Max(1, samples / Math.Min(BatchSize, Recipe.Settings.BatchSize))
        : Network?.Length?.CountBudgetSteps(BatchSize);

    /// <summary>Returns a network's steps on a training split of <paramref name="samples"/>, regardless of <c>--max-steps</c>.</summary>
    public long CountPlannedSteps(long samples) => Math.Min(Epochs * CountBatches(samples), BudgetSteps ?? long.MaxValue);

    /// <summary>Returns the content of <c>job.json</c>, which also pins the choices that depend on how the job was launched.</summary>
    public JobSpec ToRecord(string directory) => (Spec with
    {
        Workload = Spec.Workload ?? WorkloadChoice.Default,
        Model = Model,
        Strategy = Strategy.Name,
        Workers = WorldSize,
        Elastic = Elastic?.ToString(),
        Seed = Seed,
        DataRules = DataRules.Of(Spec),
        Set = WorkloadSettings.Format(Network),
        Resolved = Resolved.Format(),
        // Resuming from the run's own checkpoint gives the result of an uninterrupted run.
        ResumeFrom = Checkpoints.ResumeFrom?.IsIn(Checkpoints.StorageOf(directory)) == true ? null : Spec.ResumeFrom,
    }).ToRepeatable();

    /// <summary>Returns the number of samples per step of each data-parallel worker.</summary>
    /// <exception cref="UsageException">They cannot share it equally; shows the arithmetic.</exception>
    public int ShareOf(int sharing)
    {
        (int share, int rest) = Math.DivRem(BatchSize, sharing);
        if (rest == 0 || (AllowsUnevenShares && share > 0)) return share;
        string workers = sharing == WorldSize ? $"{sharing} workers" : $"{sharing} data-parallel workers";
        string nearest = share == 0 ? $"{sharing}" : $"{share * sharing} or {(share + 1) * sharing}";
        throw new UsageException(
            $"the batch size {BatchSize} is not divisible by {workers} ({BatchSize} = {sharing} * {share} + {rest}): use --batch-size "
            + $"{nearest}, or a different number of workers");
    }

    /// <summary>Returns these options once it is known that the strategy's workers can share a step.</summary>
    /// <exception cref="UsageException">They cannot; shows the arithmetic.</exception>
    public TrainOptions Checked()
    {
        if (Network is null) return this;
        int sharing = Strategy.DataWorkers(WorldSize);
        int share = ShareOf(sharing);
        return GradientAccumulation <= share
            ? this
            : throw new UsageException(
                $"--gradient-accumulation is {GradientAccumulation}, but each worker has only {share} samples per step ({BatchSize} / "
                + $"{sharing})");
    }

    public long CountBatches(long samples) => (samples + BatchSize - 1) / BatchSize;
}
