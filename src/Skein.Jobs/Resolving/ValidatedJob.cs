using Skein.Collectives.Recording;
using Skein.Core.Chaos;
using Skein.Data.Preprocessing.Decisions;
using Skein.Hosting.Launching.Hangs;
using Skein.Jobs.Migrations;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Workers;
using Skein.Training.Compression;
using Skein.Training.Elastic;
using Skein.Training.Strategies;

namespace Skein.Jobs.Resolving;

/// <summary>A job whose options are parsed and checked. It has read no data; see <see cref="PreparedJob"/>.</summary>
internal record ValidatedJob
{
    /// <summary>The job as specified. Options that need no parsing or default are read from here.</summary>
    public required JobSpec Spec { get; init; }

    public JobContext Context { get; init; } = new();

    /// <summary>The values that Skein has chosen so far. All copies of the job share them, except those of a fold.</summary>
    public ResolvedValues Resolved { get; init; } = new();

    /// <summary>What the run has decided about its data so far. All copies of the job share it, except those of a fold.</summary>
    public RunDecisions Decisions { get; init; } = new();

    /// <summary>The stored values of the run that the job resumes; null for a new run.</summary>
    public ResumedRun? Resumed { get; init; }

    /// <summary>The bytes of a worker's GPU, once they are known.</summary>
    public long? GpuCapacity { get; init; }

    /// <summary>The <see cref="Resumed"/> run, unless other rows may start a new one.</summary>
    public virtual ResumedRun? Continued => Resumed?.AppliesTo(null) == true ? Resumed : null;

    /// <summary>The checksum of the <see cref="BaseModel"/>; null without one, and until the data are prepared.</summary>
    public string? BaseChecksum { get; init; }

    /// <summary>The files and the version of a lake table that the driver of a function has read; null in any other process.</summary>
    public (byte[]? Listing, long? Version)? DriverData { get; init; }

    public required LearningTask Task { get; init; }

    /// <summary>What the trainer fits. Null for a task with a learner, whose job has none of the trainer's options.</summary>
    public required Workload? Network { get; init; }

    /// <summary>The <see cref="Network"/>, for code that only a trainer runs.</summary>
    public Workload Workload => Network!;

    /// <summary>The name of one of the workload's models.</summary>
    public required string Model { get; init; }

    public required StrategyKind StrategyKind { get; init; }

    /// <summary>The distribution strategy, with its own options.</summary>
    public TrainStrategy Strategy { get; init; } = new SingleTraining();

    /// <summary>The number of workers in the job, 1 or more.</summary>
    public required int WorldSize { get; init; }

    /// <summary>The range of world sizes of an elastic job. Null: always <see cref="WorldSize"/>.</summary>
    public required ElasticSize? Elastic { get; init; }

    /// <summary>The copies that workers keep of each other's state. Null: the strategy's default.</summary>
    public required Redundancy? Redundancy { get; init; }

    /// <summary>The precision: <c>fp32</c>, <c>bf16</c>, <c>bf16-mixed</c> or <c>fp16-mixed</c>.</summary>
    public virtual string Precision => PrecisionSettings.Read(Spec);

    /// <summary>The adapters to train. Null: the whole model is trained.</summary>
    public LoraOptions? Lora { get; init; }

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
    public string? RunUrl => Skein.Jobs.Commands.RunUrl.OfJob(Spec.RunDirectory);

    /// <summary>Whether the job trains on the user's own data, from which Skein chooses the default hyperparameters.</summary>
    public bool HasOwnData => !Task.Traits.HasFixedDefaults;

    /// <summary>Whether the workload is the user's. A copy of a built-in one may have other data, models or defaults.</summary>
    public bool HasCustomWorkload => Task is NamedTask && !Skein.Workloads.Workload.All.Any(builtIn => builtIn.Name == Task.Name);

    /// <summary>Whether the batch size need not divide among the workers.</summary>
    public bool AllowsUnevenShares => Task is not NamedTask || PlanChecks.HasDefaultBatch(this);

    /// <summary>The workers' decision, if their strategy <see cref="StrategyTraits.MayFormGroup"/>.</summary>
    public OptionalGroup DataGroup { get; init; } = OptionalGroup.Unlaunched;

    /// <summary>Whether the workers are threads of this process; see <see cref="ThreadWorkers"/>.</summary>
    public bool UsesThreads { get; init; }

    /// <summary>Returns the content of <c>job.json</c>, which also pins the choices that depend on how the job was launched.</summary>
    public JobSpec ToRecord(string directory) => (Spec with
    {
        Workload = Spec.Workload ?? WorkloadChoice.Default,
        Model = Model,
        Strategy = Strategy.Name,
        Workers = WorldSize,
        Elastic = Elastic?.ToString(),
        Seed = Seed,
        DataRules = DataRules.Of(this),
        Set = WorkloadSettings.Format(Network),
        Resolved = Resolved.Format(),
        SkipSteps = SkipSettings.Resolve(this).Format(),
        // Resuming from the run's own checkpoint gives the result of an uninterrupted run.
        ResumeFrom = Checkpoints.ResumeFrom?.IsIn(Checkpoints.StorageOf(directory)) == true ? null : Spec.ResumeFrom,
    }).ToRepeatable();
}
