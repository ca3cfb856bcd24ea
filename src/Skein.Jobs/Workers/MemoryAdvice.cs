using Skein.Core.Units;

namespace Skein.Jobs.Workers;

/// <summary>Finds the options with which a job fits into memory, from its workload's estimate.</summary>
/// <param name="job">The job.</param>
/// <param name="estimate">Returns the bytes that a variant of it needs of that memory.</param>
internal sealed class MemoryAdvice(ValidatedJob job, Func<MemoryUse, double> estimate)
{
    // An option is suggested only if it leaves less than this share of the estimate.
    private const double WorthwhileShare = 0.97;

    /// <summary>The share of a GPU's memory that leaves room for the estimate's error, the allocator and the CUDA context.</summary>
    public const double UsableShare = 0.85;

    private readonly MemoryUse asked = WorkerMemory.UseOf(job);

    /// <summary>Returns the error with advice for this job if a GPU has run out of memory; otherwise null.</summary>
    public static DeviceOutOfMemoryException? ExplainFullGpu(Exception error, ValidatedJob job, TorchSharp.torch.Device device)
    {
        // An estimate gives better advice than that for weights which do not fit.
        Exception cause = error is DeviceOutOfMemoryException && job.Network?.EstimateMemory is not null ? error.InnerException! : error;
        return DeviceOutOfMemoryException.From(cause, $"{device}", capacity => ForFullGpu(job, capacity));
    }

    /// <summary>Returns the advice for a GPU that has run out of memory.</summary>
    /// <param name="job">The job.</param>
    /// <param name="capacity">The GPU's memory in bytes; null if it is unknown.</param>
    public static string ForFullGpu(ValidatedJob job, long? capacity)
    {
        if (job.Network?.EstimateMemory is not { } estimate)
        {
            string recomputing = job.Spec.ActivationCheckpointing ? "" : ", or use --activation-checkpointing";
            return $"lower --batch-size, raise {AccumulationOption(job)}{recomputing}";
        }

        var advice = new MemoryAdvice(job, estimate);
        double needed = estimate(advice.asked);
        string need = $"the job needs about {Quantity.FormatBytes(needed)} on each GPU";
        if (capacity is not { } bytes) return $"{need}; {advice.DescribeMin()}";
        string others = needed < UsableShare * bytes ? "stop other programs on it, or " : "";
        string room = $"about {Quantity.FormatBytes(UsableShare * bytes)} of this one are usable";
        return $"{need}, and {room}; {others}{advice.Advise(UsableShare * Math.Min(bytes, needed))}";
    }

    /// <summary>Names the options that bring the job within so many bytes, or says that there are none.</summary>
    public string Advise(double memory)
    {
        string? options = AdviseIfAny(memory);
        string? cutting = AdviseContext([], memory);
        if (options is not null) return cutting is null ? options : $"{options}; or {cutting}";
        List<Saving> chosen = Choose(memory);
        // With the other savings, the samples lose the least.
        if (AdviseContext(chosen, memory) is { } both) return both;
        string min = Quantity.FormatBytes(Estimate(chosen));
        return (chosen.Count == 0 ? "" : $"even with {Join(chosen)} it needs about {min}, so ") + LastResort;
    }

    /// <summary>Names the options that bring the job within so many bytes; returns null if there are none.</summary>
    public string? AdviseIfAny(double memory)
    {
        List<Saving> chosen = Choose(memory);
        double bytes = Estimate(chosen);
        return bytes <= memory ? $"pass {Join(chosen)}, which needs about {Quantity.FormatBytes(bytes)}" : null;
    }

    // The advice for a workload with a footprint has tried every context.
    private bool HasContext =>
        job.Workload.Footprint is null && (job.Workload.Language is not null || job.Task.Traits.Options.Contains("--context"));

    // A resumed run keeps its rows and its trained parameters.
    private bool IsNewRun => job.Continued is null;

    private string LastResort => $"use a smaller model{(HasContext ? " or --context" : "")}"
        + (asked.IsOnGpu ? ", or divide it among more GPUs (see skein plan)" : "");

    private static string AccumulationOption(ValidatedJob job) =>
        job.Spec.MicroBatches is null ? "--gradient-accumulation" : "--micro-batches";

    private static string Join(List<Saving> savings) => string.Join(' ', savings.Select(static one => one.Option));

    private string? AdviseContext(List<Saving> savings, double memory)
    {
        if (!IsNewRun || job.Workload.Footprint?.FindContext(tokens => Estimate(Cut(tokens)) <= memory) is not { } context) return null;
        return $"pass {Join(Cut(context))}, which cuts longer samples and needs about {Quantity.FormatBytes(Estimate(Cut(context)))}";

        List<Saving> Cut(int tokens) => [.. savings, new($"--context {tokens}", use => use with { Context = tokens })];
    }

    private string DescribeMin() => Choose(memory: 0) is [_, ..] all
        ? $"the least is about {Quantity.FormatBytes(Estimate(all))}, with {Join(all)}"
        : LastResort;

    private List<Saving> Choose(double memory)
    {
        List<Saving> chosen = [];
        foreach (Saving saving in ListSavings())
        {
            if (Estimate(chosen) > memory && Estimate([.. chosen, saving]) < WorthwhileShare * Estimate(chosen)) chosen.Add(saving);
        }

        // A later option may make an earlier one unnecessary.
        foreach (Saving saving in chosen.ToArray())
        {
            if (Estimate(chosen.Except([saving])) <= Math.Max(memory, Estimate(chosen))) chosen.Remove(saving);
        }

        return chosen;
    }

    private double Estimate(IEnumerable<Saving> savings) => estimate(savings.Aggregate(asked, static (now, saving) => saving.Change(now)));

    // The other options do not suit every network.
    private IEnumerable<Saving> ListSavings() => job.Task.Traits.HasLargeModels ? ListAllSavings() : ListAccumulations();

    // Those that leave the losses unchanged come first.
    private IEnumerable<Saving> ListAllSavings()
    {
        yield return new("--activation-checkpointing", static use => use with { RecomputesActivations = true });
        bool mayShard = asked.Mesh[MeshShape.Data] > 1 && job.Compression is null;
        if (mayShard && job.StrategyKind == DataParallelTraining.Kind) yield return new("--strategy sharded", Shard);
        if (mayShard && job.StrategyKind.Accepts("--zero")) yield return new("--zero 3", Shard);
        foreach (Saving saving in ListAccumulations()) yield return saving;
        if (IsNewRun && asked.Lora is null && job.Workload.Language is null && asked.Mesh[MeshShape.Tensor] == 1)
        {
            LoraOptions lora = job.Workload.ConfigureLora!(new() { Rank = 16 });
            yield return new($"--lora {lora.Rank}", use => use with { Lora = lora });
        }

        bool lacksBFloat16 = job is PreparedJob { GpuLimits.OldestCard.HasBFloat16: false };
        if (!lacksBFloat16) yield return new("--precision bf16", static use => use with { IsBFloat16 = true, AutocastType = null });
        foreach (Saving saving in ListAccumulations()) yield return saving;
        if (job.Spec.CheckpointEvery is null)
        {
            yield return new("--checkpoint-interval off", static use => use with { SavesCheckpoints = false });
        }

        static MemoryUse Shard(MemoryUse use) => use with { Zero = 3 };
    }

    private IEnumerable<Saving> ListAccumulations()
    {
        for (int count = 2 * asked.MicroBatches; count <= asked.Samples; count *= 2)
        {
            int parts = count;
            yield return new($"{AccumulationOption(job)} {parts}", use => use with { MicroBatches = parts });
        }
    }

    private sealed record Saving(string Option, Func<MemoryUse, MemoryUse> Change);
}
