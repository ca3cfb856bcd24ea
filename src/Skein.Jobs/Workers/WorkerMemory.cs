using System.Globalization;
using Skein.Collectives.Memory;
using Skein.Collectives.Rendezvous;
using Skein.Core.Units;
using Skein.Data;
using Skein.Training;
using Skein.Training.LibTorch;
using Skein.Workloads.Language;
using Skein.Workloads.Tasks;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Checks that a job fits into memory before its weights load, and applies the options that save memory.</summary>
internal static class WorkerMemory
{
    private const string LimitVariable = "SKEIN_TRAIN_MEMORY";

    // Keeping freed blocks is faster, but the fragmented heap may grow to three times the estimate.
    private const double Fragmentation = 3, LargeJob = 2e9;

    // An option is suggested only if it leaves less than this share of the estimate.
    private const double WorthwhileShare = 0.97;

    /// <summary>Makes large blocks cheap to map, for a job that will return them at once. Call it before LibTorch is loaded.</summary>
    public static void Prepare(TrainOptions options)
    {
        if (ProcessTuning.IsOn && IsShortOfMemory(options)) NativePlatform.Current.UseHugePages();
    }

    /// <summary>Applies <c>--activation-checkpointing</c>, and widens the pretrained weights that train beside LoRA adapters.</summary>
    /// <exception cref="UsageException">The model is not a list of layers.</exception>
    public static void Apply(TrainOptions options, nn.Module model)
    {
        if (ProcessTuning.IsOn && IsShortOfMemory(options)) NativePages.ReturnLargeBlocks();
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
            throw new UsageException($"--activation-checkpointing does not work with the model {options.Model}: {error.Message}");
        }
    }

    /// <summary>Reports the estimate, if the workload has one, and warns if it exceeds the memory that is free.</summary>
    /// <exception cref="UsageException">It exceeds the memory of the machine or container.</exception>
    public static void Check(TrainOptions job)
    {
        if (job.Network?.EstimateMemory is not { } estimate) return;
        MemoryUse use = UseOf(job);
        int workers = LocalWorkers(job);
        double needed = workers * estimate(use);
        // The size of a GPU is unknown here, and serverless functions run elsewhere.
        (double limit, double free) = job.Device == "cpu" && job.Spec.Functions is null ? Available() : (needed, needed);
        string need = $"about {Quantity.FormatBytes(needed)}{(workers > 1 ? $" for {workers} workers" : "")}";
        if (needed > limit)
        {
            throw new UsageException(
                $"the job needs {need}, but the memory here is limited to {Quantity.FormatBytes(limit)}: {Remedy(limit)}. "
                + $"{LimitVariable}=SIZE replaces that limit");
        }

        if (!LaunchSettings.SpeaksForJob) return;
        Messages.Inform($"  {"memory",-11} {need}");
        if (needed > free) NoticeLog.Raise(NoticeCode.LowMemory, $"only {Quantity.FormatBytes(free)} of memory are free: {Remedy(free)}");

        string Remedy(double memory)
        {
            List<Saving> chosen = [];
            foreach (Saving saving in Savings(job, use))
            {
                if (With(chosen) > memory && With([.. chosen, saving]) < WorthwhileShare * With(chosen)) chosen.Add(saving);
            }

            // A later option may make an earlier one unnecessary.
            foreach (Saving saving in chosen.ToArray())
            {
                if (With(chosen.Except([saving])) <= Math.Max(memory, With(chosen))) chosen.Remove(saving);
            }

            string options = string.Join(' ', chosen.Select(static one => one.Option)), bytes = Quantity.FormatBytes(With(chosen));
            if (With(chosen) <= memory) return $"pass {options}, which needs about {bytes}";
            return (chosen.Count == 0 ? "" : $"even with {options} it needs about {bytes}, so ")
                + "use a smaller model or --context, or --strategy sharded on several machines with one worker each";
        }

        double With(IEnumerable<Saving> savings) => workers * estimate(savings.Aggregate(use, static (now, saving) => saving.Change(now)));
    }

    private static int LocalWorkers(TrainOptions job) =>
        LauncherEnvironment.HasRank() ? LauncherEnvironment.Read().LocalWorldSize : job.WorldSize;

    private static bool IsShortOfMemory(TrainOptions job) =>
        job.Task.Traits.HasLargeModels && (job.Spec.ActivationCheckpointing
        || job.Workload.EstimateMemory?.Invoke(UseOf(job)) > Math.Min(LargeJob, Available().Free / LocalWorkers(job) / Fragmentation));

    // Those that leave the losses unchanged come first.
    private static IEnumerable<Saving> Savings(TrainOptions job, MemoryUse asked)
    {
        yield return new("--activation-checkpointing", static use => use with { RecomputesActivations = true });
        if (job.WorldSize > 1 && job.StrategyKind == DataParallelTraining.Kind)
        {
            yield return new("--strategy sharded", static use => use with { Zero = 3 });
        }

        foreach (Saving saving in Accumulations()) yield return saving;
        if (asked.Lora is null && asked.Mesh[MeshShape.Tensor] == 1)
        {
            LoraOptions lora = job.Workload.ConfigureLora!(new() { Rank = 16 });
            yield return new($"--lora {lora.Rank}", use => use with { Lora = lora });
        }

        yield return new("--precision bf16", static use => use with { IsBFloat16 = true });
        foreach (Saving saving in Accumulations()) yield return saving;

        IEnumerable<Saving> Accumulations()
        {
            string option = job.Spec.MicroBatches is null ? "--gradient-accumulation" : "--micro-batches";
            for (int count = 2 * asked.MicroBatches; count <= asked.Samples; count *= 2)
            {
                int parts = count;
                yield return new($"{option} {parts}", use => use with { MicroBatches = parts });
            }
        }
    }

    private static MemoryUse UseOf(TrainOptions job)
    {
        TrainConfiguration described = TrainConfiguration.Of(job);
        MeshShape mesh = described.Mesh is { } text ? MeshShape.Parse(text) : new(data: job.WorldSize);
        int samples = (job.BatchSize + mesh[MeshShape.Data] - 1) / mesh[MeshShape.Data];
        return new(samples, job.GradientAccumulation, job.Optimizer switch { "sgd" => 0, "momentum" => 1, _ => 2 })
        {
            Lora = job.Lora,
            IsBFloat16 = job.Precision == "bf16",
            RecomputesActivations = job.Spec.ActivationCheckpointing,
            Mesh = mesh,
            Zero = (int?)described.Zero ?? 0,
        };
    }

    private static (double Limit, double Free) Available()
    {
        if (Usage.Of(() => DataCache.ReadSize(LimitVariable)) is { } given) return (given, given);

        // The runtime knows the limit and usage of a cgroup or job object, but samples them only when it collects. Under such a limit,
        // TotalAvailableMemoryBytes is the managed heap's share alone, so the whole is derived from the high-load threshold.
        GC.Collect(0);
        GCMemoryInfo memory = GC.GetGCMemoryInfo();
        long percent = Convert.ToInt64(GC.GetConfigurationVariables().GetValueOrDefault("GCHighMemPercent"), CultureInfo.InvariantCulture);
        double limit = 100.0 * memory.HighMemoryLoadThresholdBytes / (percent > 0 ? percent : 90);
        return (limit, Math.Min(limit, limit - memory.MemoryLoadBytes + Environment.WorkingSet));
    }

    private sealed record Saving(string Option, Func<MemoryUse, MemoryUse> Change);
}
