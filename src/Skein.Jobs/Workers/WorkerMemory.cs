using Skein.Collectives.Rendezvous;
using Skein.Core.Memory;
using Skein.Core.Units;
using Skein.Jobs.Results;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Transformers;
using TorchSharp.Modules;

namespace Skein.Jobs.Workers;

/// <summary>Checks that a job fits into memory before its fit, and applies the options that save memory.</summary>
/// <remarks>
/// On Linux, a worker keeps the memory that a step frees. A language model returns its large blocks instead if it is partitioned, has
/// <c>--activation-checkpointing</c>, or needs over a third of the free memory. glibc keeps blocks above 64 MiB only for the main thread,
/// on which the workers train. A user's program with such tensors is faster with <c>MALLOC_ARENA_MAX=1</c>, because each step can then
/// reuse the previous step's memory.
/// For trees with early stopping, the estimate counts at most 100 boosting rounds. It leaves out the default checkpoints if
/// <c>--max-steps</c> is 20 or less and <c>--tokens</c> is not given.
/// </remarks>
internal static class WorkerMemory
{
    private const string LimitVariable = "SKEIN_TRAIN_MEMORY";

    // Keeping freed blocks is faster, but the fragmented heap may grow to three times the estimate.
    private const double Fragmentation = 3;

    // So short a run usually ends before its first default checkpoint.
    private const long MaxTrialSteps = 20;

    /// <summary>Makes large blocks cheap to map, for a job that will return them at once. Call it before LibTorch is loaded.</summary>
    public static void Prepare(ValidatedJob options)
    {
        if (ProcessTuning.IsOn && IsShortOfMemory(options)) NativePlatform.Current.UseHugePages();
    }

    /// <summary>Applies <c>--activation-checkpointing</c>, and gives the pretrained weights under LoRA adapters their types.</summary>
    public static void Apply(ValidatedJob options, nn.Module model)
    {
        if (ProcessTuning.IsOn && IsShortOfMemory(options)) NativePages.ReturnLargeBlocks();
        if (options is PreparedJob { RoundedBaseType: { } products }) PretrainedModel.RoundFrozen(model, products);
        if (model is Gpt && options.Precision != "bf16")
        {
            foreach (Parameter one in model.parameters().Where(static one => one.requires_grad)) DeferredWeights.CastOne(one, float32);
        }

        try
        {
            if (options.Spec.ActivationCheckpointing) ActivationCheckpointing.Apply(model);
        }
        catch (ArgumentException error)
        {
            // Only the author of a model can act on the library's advice.
            bool isCustom = Workload.Registered.Any(known => known.Name == options.Spec.Workload);
            string reason = isCustom ? Messages.Describe(error) : "it has no layers to recompute";
            NoticeLog.Raise(NoticeCode.UnusedOption, $"--activation-checkpointing has no effect on the model {options.Model}: {reason}");
        }
    }

    /// <summary>Reports the estimate, if the task has one, and warns if it exceeds the memory that is free.</summary>
    /// <param name="job">The job, with its prepared data.</param>
    /// <param name="speaks">Whether this process describes the job to the user.</param>
    /// <exception cref="UsageException">What this host's workers are certain to need exceeds its memory, or its container's.</exception>
    public static void Check(PreparedJob job, bool speaks)
    {
        MemoryUse use = UseOf(job);
        // A job on GPUs waits for GpuBudget, which needs the workers.
        if (use.IsOnGpu || job.Data.EstimateMemory(use) is not { } own) return;
        int workers = LocalWorkers(job);
        string need = $"about {Quantity.FormatBytes(workers * own.Peak)}{(workers > 1 ? $" for {workers} workers" : "")}";
        // Serverless functions run elsewhere.
        (double limit, double free) = job.Spec.Functions is null ? Available() : (double.MaxValue, double.MaxValue);
        var advice = new HostAdvice(job, workers);
        if (CountCertainBytes(own, use, workers) > limit)
        {
            throw new UsageException(
                $"the job needs {need}, but the memory here is limited to {Quantity.FormatBytes(limit)}: {advice.Advise(limit)}. "
                + $"{LimitVariable}=SIZE replaces that limit");
        }

        if (!speaks) return;
        // A built-in workload has no description of its data, to which this line belongs.
        bool isWorthTelling = job.Data.Options.Data.Length > 0 || own.Total > MemoryNeed.Libraries;
        if (isWorthTelling) Messages.Inform($"  {"memory",-11} {need}");
        if (own.SumOver(workers) <= free) return;
        NoticeLog.Raise(NoticeCode.LowMemory, $"only {Quantity.FormatBytes(free)} of memory are free: {advice.Advise(free)}");
    }

    /// <summary>Returns the settings of a job that its estimate depends on.</summary>
    public static MemoryUse UseOf(ValidatedJob job) =>
        UseOf(job, Math.Min(FitWorkerSettings.Read(job.Spec) ?? job.WorldSize, job.WorldSize));

    /// <summary>Returns the most rows in a forward pass while the job's model is scored; null unless it is a network.</summary>
    public static int? FindScoringLimit(ValidatedJob job)
    {
        if (job.Network is null) return null;
        MemoryUse use = UseOf(job);
        return job.Task.Traits.EncodesRows ? use.TableScoringLimit : use.MicroBatch;
    }

    /// <summary>Returns the bytes that one worker on this host may use.</summary>
    public static double MeasureBudget(ValidatedJob job) => Available().Free / LocalWorkers(job);

    /// <summary>Returns one worker's share of this host's memory, whatever other programs use.</summary>
    public static double MeasureLimit(ValidatedJob job) => Available().Limit / LocalWorkers(job);

    /// <summary>Returns the fewest workers whose shares of a fit this one's memory would hold, by the estimate; 1 without any.</summary>
    public static int CountFewestWorkers(PreparedJob job)
    {
        double budget = MeasureBudget(job);
        int workers = 1;
        while (workers < job.WorldSize && EstimatePeak(UseOf(job, workers)) > budget) workers++;
        return workers;

        double? EstimatePeak(MemoryUse use) => use.IsOnGpu ? job.Network?.EstimateMemory?.Invoke(use) : job.Data.EstimateMemory(use)?.Peak;
    }

    private static MemoryUse UseOf(ValidatedJob job, int fitWorkers)
    {
        TrainConfiguration described = TrainConfiguration.Of(job);
        MeshShape mesh = described.Mesh is { } text ? MeshShape.Parse(text) : new(data: fitWorkers);
        int samples = (described.BatchSize + mesh[MeshShape.Data] - 1) / mesh[MeshShape.Data];
        string? optimizer = (job as PreparedJob)?.NetworkPlan?.Optimizer;
        return new(samples, described.GradientAccumulation, optimizer switch { "sgd" => 0, "momentum" => 1, _ => 2 })
        {
            Model = job.Model,
            Workers = job.WorldSize,
            DividesRows = job.WorldSize == 1 || job.Strategy.DividesRows,
            Lora = job.Lora,
            IsBFloat16 = job.Precision == "bf16",
            AutocastType = PrecisionSettings.MixedOf(job.Precision)?.Type,
            RoundsBase = job is PreparedJob { RoundsBase: true },
            IsOnGpu = job.Device != "cpu",
            GpuCapacity = job.GpuCapacity,
            OffloadsOptimizer = job.Spec.OffloadOptimizer,
            SavesCheckpoints = SavesCheckpoints(job),
            RecomputesActivations = job.Spec.ActivationCheckpointing,
            UsesMuon = optimizer == OptimizerChoice.MuonName,
            Schedule = described.Schedule is { } schedule ? PipelineSchedule.Parse(schedule) : null,
            Mesh = mesh,
            Zero = (int?)described.Zero ?? 0,
        };
    }

    private static bool SavesCheckpoints(ValidatedJob job)
    {
        if (job.Spec is { CheckpointEvery: not null } or { CheckpointInterval: not (null or "off") }) return true;
        // A job with a budget of tokens also saves its last step.
        bool isTrial = job.Spec is { MaxSteps: <= MaxTrialSteps, Tokens: null };
        return CheckpointSettings.SavesByDefault(job) && !isTrial;
    }

    // The workers that --fit-workers leaves out may hold next to nothing.
    private static double CountCertainBytes(MemoryNeed own, MemoryUse use, int localWorkers)
    {
        int fitting = Math.Min(localWorkers, use.Mesh.WorldSize);
        return (fitting * own.Min) + ((localWorkers - fitting) * MemoryNeed.Runtime);
    }

    /// <summary>Returns the number of the job's workers on this host.</summary>
    public static int LocalWorkers(ValidatedJob job) =>
        LauncherEnvironment.HasRank() ? LauncherEnvironment.Read().LocalWorldSize : job.WorldSize;

    private static bool IsShortOfMemory(ValidatedJob job) =>
        job.Task.Traits.HasLargeModels && (job.Spec.ActivationCheckpointing || job.Strategy.Traits.ShardsModel
        || job.Workload.EstimateMemory?.Invoke(UseOf(job)) > MeasureBudget(job) / Fragmentation);

    private static (double Limit, double Free) Available()
    {
        if (Usage.Of(() => DataCache.ReadSize(LimitVariable)) is { } given) return (given, given);
        return (HostMemory.Limit, HostMemory.MeasureFree());
    }
}
