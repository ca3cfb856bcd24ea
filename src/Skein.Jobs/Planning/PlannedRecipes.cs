using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Workers;
using Skein.Training.Planning;

namespace Skein.Jobs.Planning;

/// <summary>Resolves a prepared job as <c>skein train</c> would under other layouts, without reading its data again.</summary>
internal sealed class PlannedRecipes
{
    private readonly PreparedJob alone;

    /// <param name="alone">The job on one worker.</param>
    /// <param name="workers">The number of workers to plan for.</param>
    public PlannedRecipes(PreparedJob alone, int workers)
    {
        this.alone = alone;
        DataParallel = TryResolve(alone.Spec, workers, out _) is { } job ? MicroBatchChoice.FitToHost(job) : alone;
        Tensor = TryResolve(alone.Spec with { Strategy = MeshTraining.Tensor }, workers, out string? refusal);
        WhyNotTensor = refusal;
    }

    /// <summary>The job under the default strategy, or on one worker if that strategy refuses its options.</summary>
    public PreparedJob DataParallel { get; }

    /// <summary>The job under tensor parallelism; null if that refuses it.</summary>
    public PreparedJob? Tensor { get; }

    public string? WhyNotTensor { get; }

    /// <summary>Returns the job whose recipe a layout trains with.</summary>
    public PreparedJob Find(ParallelPlan plan) => plan.Tensor > 1 && Tensor is not null ? Tensor : alone;

    /// <summary>Returns whether a layout cannot run the job's optimizer, and so takes the classic recipe.</summary>
    public bool CostsRecipe(ParallelPlan plan) => Find(plan).NetworkPlan?.Optimizer != alone.NetworkPlan?.Optimizer;

    /// <summary>Returns the <see cref="JobSpec.Resolved"/> for a layout: the job's choices, with that layout's recipe.</summary>
    public string FormatResolved(ParallelPlan plan)
    {
        if (!CostsRecipe(plan)) return alone.Resolved.Format();
        Dictionary<string, string> replaced = ResolvedValues.Parse(StoredRecipe.Format(alone));
        return $"{alone.Resolved.Format(name => !replaced.ContainsKey(name))},{StoredRecipe.Format(Find(plan))}";
    }

    private PreparedJob? TryResolve(JobSpec spec, int workers, out string? refusal)
    {
        refusal = null;
        try
        {
            ValidatedJob job = JobResolver.Validate(spec, workers) with { BaseChecksum = alone.BaseChecksum };
            return JobResolver.Plan(PreparedJob.Of(job, alone.Data));
        }
        catch (UsageException error)
        {
            refusal = error.Message;
            return null;
        }
    }
}
