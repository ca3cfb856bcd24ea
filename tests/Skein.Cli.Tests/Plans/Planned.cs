using Skein.Jobs.Resolving;
using Skein.Jobs.Resolving.Plan;
using Skein.Training.Loop;

namespace Skein.Cli.Tests;

/// <summary>Resolves jobs up to their training plan, without training.</summary>
internal static class Planned
{
    public static PreparedJob Resolve(JobSpec spec, int? workers = null) =>
        JobResolver.PrepareData(JobResolver.ValidateToRun(spec, workers));

    /// <summary>Returns the job as if it had so many training samples.</summary>
    public static PreparedJob WithSamples(this PreparedJob job, long samples) =>
        job.WithSize(job.Workload.Size with { Samples = samples });

    /// <summary>Returns the learning rate by step of a run that is never interrupted.</summary>
    public static Func<long, double> CreateSchedule(this PreparedJob job)
    {
        var budget = new FitBudget(job.Plan.SampleBudget);
        budget.Recalculate(default, job.Plan.EpochLimit, (int)job.Size.Samples, job.Plan.BatchSize);
        return new RateSchedule(job.Plan, job.Spec, budget).ComputeRate;
    }

    /// <summary>Returns the job with the recipe that its network would get at another size.</summary>
    public static PreparedJob WithSize(this PreparedJob job, Workloads.Tasks.JobSize size)
    {
        job = job with { Network = job.Workload with { Size = size } };
        return JobResolver.Replan(job with { NetworkPlan = job.Plan with { Choice = RecipeChoice.Choose(job, new()) } });
    }

    /// <summary>Adds pairs of an option and its value, between spaces.</summary>
    public static JobSpec WithOptions(this JobSpec spec, string options) =>
        options.Split(' ', StringSplitOptions.RemoveEmptyEntries).Chunk(2).Aggregate(spec, static (job, two) => job.With(two[0], two[1]));
}
