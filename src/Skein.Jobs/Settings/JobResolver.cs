using Skein.Collectives;
using Skein.Collectives.Files;
using Skein.Collectives.Rendezvous;
using Skein.Workloads;

namespace Skein.Jobs;

/// <summary>Validates a <see cref="JobSpec"/> and fills in its defaults, without loading LibTorch or data.</summary>
internal static class JobResolver
{
    private const double SmallestBucketMib = 0.001, LargestBucketMib = 1024, DefaultBucketMib = 25;

    // An update with this rate is still finite.
    private const double LargestLearningRate = 1e30;

    /// <summary>Resolves the job for the world size of this process's launcher, or else for the requested number of workers.</summary>
    /// <exception cref="UsageException">A value is unknown or out of range, or two options conflict.</exception>
    public static TrainOptions Resolve(JobSpec spec) => Resolve(spec, Usage.Of(() => WorldSizeOf(spec)));

    /// <summary>Resolves the job for a given world size.</summary>
    /// <param name="spec">The job.</param>
    /// <param name="worldSize">The number of workers.</param>
    /// <param name="workload">The workload, if it has been resolved or fitted to its data already.</param>
    /// <exception cref="UsageException">A value is unknown or out of range, or two options conflict.</exception>
    public static TrainOptions Resolve(JobSpec spec, int worldSize, Workload? workload = null) => Usage.Of(() =>
    {
        if (LocalPath.SchemeOf(spec.RunDirectory ?? "") is { } scheme and not "s3")
        {
            throw new UsageException($"--run-dir is a URL with the scheme {scheme}://: pass a local path or s3://BUCKET/PREFIX");
        }

        if (spec.RunDirectory is "") throw new UsageException("--run-dir is empty: pass a directory");
        workload ??= WorkloadChoice.Of(spec);
        string model = WorkloadChoice.ModelOf(workload, spec);
        Hyperparameters defaults = ScheduleSettings.Read(spec, workload.DefaultsOf(model));
        bool isAlone = worldSize == 1 && LaunchSettings.ReadElastic(spec, null) is null;
        StrategyKind strategy = StrategyTable.Find(spec.Strategy ?? (isAlone ? SingleTraining.Kind : DataParallelTraining.Kind).Name);
        ElasticSize? elastic = ElasticSettings.Read(spec, strategy, worldSize);
        int processes = Math.Max(worldSize, elastic?.Most ?? 1);
        if (workload.InspectData is not null && defaults.Optimizer == "adamw")
        {
            // Parameter servers have no AdamW, and its decoupled weight decay would be far too strong as another optimizer's L2 penalty.
            if (strategy.Name == "parameter-server") defaults = defaults with { Optimizer = "adam" };
            if ((spec.Optimizer ?? defaults.Optimizer) != "adamw") defaults = defaults with { WeightDecay = 0 };
        }

        string optimizer = Usage.OneOf("optimizer", spec.Optimizer ?? defaults.Optimizer, OptimizerChoice.Names);
        (double batchFactor, double rateFactor) = ElasticSettings.ReadGrowth(spec, elastic, worldSize);
        long batch = Usage.AtLeast("--batch-size", spec.BatchSize ?? defaults.BatchSize, 1);
        double bucketMib = spec.BucketMib ?? DefaultBucketMib;
        Usage.AtLeast("--max-steps", spec.MaxSteps ?? 1, 1);
        Usage.AtLeast("--verify-replicas", spec.VerifyReplicas ?? 1, 1);
        Usage.AtLeast("--evaluate-every", spec.EvaluateEvery ?? 1, 1);
        Usage.Within("--planned-step", spec.PlannedStep ?? 1, 1e-6, 1e9);
        CheckSparsity(spec, strategy);
        var asked = new TrainOptions
        {
            Spec = spec,
            Workload = workload,
            Model = model,
            Defaults = defaults,
            WorldSize = worldSize,
            Elastic = elastic,
            Redundancy = ElasticSettings.ReadRedundancy(spec),
            Epochs = (int)Usage.AtLeast("--epochs", spec.Epochs ?? defaults.Epochs, 1),
            BatchSize = Math.Max(1, (int)Math.Round(batch * batchFactor)),
            Optimizer = optimizer,
            LearningRate = rateFactor * (spec.LearningRate is { } rate
                ? Usage.Within("--learning-rate", rate, 0, LargestLearningRate)
                : OptimizerChoice.LearningRateOf(optimizer, defaults)),
            Precision = PrecisionSettings.Read(spec),
            Lora = LoraSettings.Read(spec, workload),
            GradientAccumulation = (int)Usage.AtLeast("--gradient-accumulation", spec.GradientAccumulation ?? 1, 1),
            Device = Usage.OneOf("device", spec.Device ?? "cpu", ["cpu", "cuda"]),
            Transport = spec.Transport is { } transport ? OptionNames.ParseTransport(transport) : null,
            Algorithm = spec.Algorithm is { } algorithm ? OptionNames.ParseAlgorithm(algorithm) : null,
            BucketBytes = (int)(Usage.Within("--bucket-mib", bucketMib, SmallestBucketMib, LargestBucketMib) * (1 << 20)),
            Compression = CompressionSettings.Read(spec),
            Checkpoints = CheckpointSettings.Of(spec),
            Seed = Usage.AtLeast("--seed", spec.Seed ?? 0, 0),
            Straggler = spec.Straggler is { } straggler ? LaunchSettings.ReadStraggler(straggler, processes) : null,
            Faults = LaunchSettings.ReadFaults(spec, processes),
            Trace = LaunchSettings.ReadTrace(spec),
            Hangs = LaunchSettings.ReadHangs(spec),
            Telemetry = TelemetrySettings.Of(spec),
            RunDirectory = spec.RunDirectory,
        };
        StrategyTable.Check(spec, asked, strategy);
        PrecisionSettings.Check(asked, IsInLockstep(spec, strategy));
        if (asked.Lora is not null && strategy == ServerTraining.Kind)
        {
            throw new UsageException($"--lora does not work with --strategy {strategy.Name}: use ddp, a sharded strategy or a pipeline");
        }

        return ElasticSettings.Checked(spec, CheckpointSettings.Checked(PlannedPause.Checked(strategy.Read(spec, asked).Checked())));
    });

    private static void CheckSparsity(JobSpec spec, StrategyKind strategy)
    {
        if (spec.Sparsity is not { } sparsity) return;
        if (sparsity is not (> 0 and < 1)) throw new UsageException($"--sparsity is {sparsity}, but must be above 0 and below 1");
        if (!IsInLockstep(spec, strategy))
        {
            throw new UsageException(
                "--sparsity needs workers that have the same weights in every step: use one worker, or the strategy ddp or a "
                + "model-parallel one, without backup workers");
        }
    }

    private static bool IsInLockstep(JobSpec spec, StrategyKind strategy) => spec.BackupWorkers is null or <= 0
        && (strategy == SingleTraining.Kind || strategy == DataParallelTraining.Kind || MeshTraining.Kinds.Contains(strategy));

    private static int WorldSizeOf(JobSpec spec)
    {
        // An elastic job starts with its maximum unless fewer workers are requested.
        int workers = (int)Usage.AtLeast("--workers", spec.Workers ?? LaunchSettings.ReadElastic(spec, null)?.Most ?? 1, 1);
        if (!LauncherEnvironment.HasRank() || spec.Functions is not null) return workers;
        ProcessGroupOptions place = LauncherEnvironment.Read();
        if (spec.Workers is not null) Usage.CheckWorld("--workers", workers, place);
        return place.WorldSize;
    }
}
