using Skein.Jobs.Workers;
using Skein.Training.Planning;

namespace Skein.Jobs.Planning;

/// <summary>Predicts the layouts of a job with one recipe, each with the micro-batches that fit. It measures nothing.</summary>
/// <remarks>
/// Without <c>--gradient-accumulation</c>, a plan's micro-batches double until it takes at most 80% of the memory, or more would not help.
/// As in <c>skein train</c>, that happens only where the result stays the same up to rounding. A transformer's layout that is
/// still short of memory then recomputes its activations.
/// </remarks>
/// <param name="job">The job, with its training plan.</param>
/// <param name="profile">Its model.</param>
/// <param name="collectives">The workers' communication.</param>
/// <param name="memoryBytes">The memory limit per worker.</param>
internal sealed class LayoutSearch(PreparedJob job, ModelProfile profile, CollectiveCosts collectives, long memoryBytes)
{
    // Leaves room for the estimate's error.
    private const double UsableShare = 0.8;

    // Smaller micro-batches are slower, which does not pay this close to the least memory.
    private const double NearlyLeast = 1.02;

    // The CUDA context, NCCL's buffers and the allocator's spare blocks take a part of a card.
    private const double GpuShare = 0.9;

    private readonly MemoryUse asked = WorkerMemory.UseOf(job with { GpuCapacity = memoryBytes });

    private int BatchSize => job.Plan.BatchSize;

    /// <summary>Returns whether a job's model is known to allow <c>--activation-checkpointing</c>.</summary>
    public static bool MayRecompute(PreparedJob job) =>
        job.Network is { Footprint: not null } || job is { Network.Language: not null, HasCustomWorkload: false };

    /// <summary>Returns the bytes that a plan may take of a worker's memory without the risk that <c>skein train</c> refuses it.</summary>
    public static double CountSafeBytes(PreparedJob job, long memoryBytes) => job.Device == "cpu" ? memoryBytes : GpuShare * memoryBytes;

    /// <summary>Returns the longest context with which a plan of a job that has a footprint fits; null if there is none.</summary>
    public static int? FindContext(PreparedJob job, ParallelPlan plan, long memoryBytes)
    {
        MemoryUse use = Describe(WorkerMemory.UseOf(job with { GpuCapacity = memoryBytes }), plan, job.Plan.BatchSize);
        return job.Workload.Footprint?.FindContext(
            tokens => job.Workload.EstimateMemory!(use with { Context = tokens }) <= CountSafeBytes(job, memoryBytes));
    }

    /// <summary>Ranks those layouts of so many workers that <paramref name="includes"/> selects.</summary>
    public JobPlans Rank(int workers, Func<ParallelPlan, bool> includes)
    {
        (IReadOnlyList<ParallelPlan> candidates, IReadOnlyList<ImpossiblePlan> rejected) =
            PlanCandidates.Of(profile, workers, BatchSize, job.AllowsUnevenShares);
        List<ImpossiblePlan> impossible = [.. rejected.Where(entry => includes(entry.Plan))];
        List<ParallelPlan> possible = [];
        foreach (ParallelPlan plan in candidates.Concat(ListSmallerTeams(workers)).Where(includes))
        {
            if (FindObstacle(plan) is { } reason) impossible.Add(new(new(plan.Mesh, plan.Zero), reason));
            else possible.Add(FitToMemory(plan with { Recomputes = asked.RecomputesActivations }));
        }

        IEnumerable<PlanPrediction> predictions =
            possible.Distinct().Select(plan => Planner.Predict(profile, collectives, plan, BatchSize, EstimateMemory(plan)));
        return new(Planner.Order(predictions, memoryBytes), [.. impossible.Distinct()]);
    }

    // Data parallelism has no work for more workers than a batch has samples.
    private IEnumerable<ParallelPlan> ListSmallerTeams(int workers)
    {
        bool fillsHostsEqually = BatchSize <= collectives.RanksPerHost || BatchSize % collectives.RanksPerHost == 0;
        if (workers <= BatchSize || !fillsHostsEqually) return [];
        return PlanCandidates.Of(profile, BatchSize, BatchSize).Possible.Where(plan => plan.Data == BatchSize);
    }

    private string? FindObstacle(ParallelPlan plan)
    {
        int share = plan.CountShare(BatchSize);
        if (job.Spec.GradientAccumulation > share && job.Spec.BatchSize is not null)
        {
            return $"--gradient-accumulation is {job.Spec.GradientAccumulation}, but a worker has only {Plural.Count(share, "sample")}";
        }

        return null;
    }

    private ParallelPlan FitToMemory(ParallelPlan candidate)
    {
        ParallelPlan storing = ChooseMicroBatches(candidate);
        double bytes = EstimateMemory(storing);
        if (bytes <= CountSafeBytes(job, memoryBytes) || !MayRecompute(job)) return storing;
        ParallelPlan recomputing = ChooseMicroBatches(candidate with { Recomputes = true });
        return NearlyLeast * EstimateMemory(recomputing) < bytes ? recomputing : storing;
    }

    private ParallelPlan ChooseMicroBatches(ParallelPlan plan)
    {
        int share = plan.CountShare(BatchSize);
        if (job.Spec.GradientAccumulation is { } given) return plan with { MicroBatches = Math.Min(given, share) };
        if (!MicroBatchChoice.CanSplit(job) || plan.MicroBatches == share) return plan;

        double min = EstimateMemory(plan with { MicroBatches = share });
        double limit = Math.Max(UsableShare * memoryBytes, NearlyLeast * min);
        double safe = CountSafeBytes(job, memoryBytes);
        if (min <= memoryBytes) limit = Math.Min(limit, min <= safe ? safe : memoryBytes);
        while (EstimateMemory(plan) > limit) plan = plan with { MicroBatches = (int)Math.Min(share, 2L * plan.MicroBatches) };
        return plan;
    }

    private double EstimateMemory(ParallelPlan plan)
    {
        if (job.Workload.EstimateMemory is not { } estimate)
        {
            double checkpoint = asked.SavesCheckpoints ? (sizeof(float) + profile.OptimizerBytes) * profile.ParameterCount : 0;
            return Planner.PredictMemory(profile, collectives, plan, BatchSize) + (checkpoint / plan.Mesh.WorldSize);
        }

        return estimate(Describe(asked, plan, BatchSize));
    }

    private static MemoryUse Describe(MemoryUse asked, ParallelPlan plan, int batchSize) => asked with
    {
        Samples = plan.CountShare(batchSize),
        HasFullBatches = true,
        MicroBatches = plan.MicroBatches,
        RecomputesActivations = plan.Recomputes,
        Mesh = plan.Mesh,
        Schedule = plan.Schedule,
        Zero = (int?)plan.Zero ?? 0,
    };
}
