using Skein.Training.State;

namespace Skein.Jobs.Resolving;

/// <summary>Implements <see cref="JobSpec.SkipSteps"/>. A job adds its ranges to those of the run that it resumes.</summary>
/// <remarks>
/// A skipped step counts towards the budget, but has no line in the metrics. With <c>--folds</c> or <c>--refit</c>, the ranges apply only
/// to the final fit. A range that the resumed checkpoint has already trained is refused. Models without batches, federated jobs,
/// <c>--functions</c> and <c>--sparsity</c> refuse the option.
/// </remarks>
internal static class SkipSettings
{
    public const string Option = "--skip-steps";

    private const string None = "none";

    /// <exception cref="UsageException">The value is invalid, or conflicts with another option.</exception>
    public static void Check(JobSpec spec)
    {
        if (Read(spec).IsEmpty || spec.Sparsity is null) return;
        throw new UsageException($"{Option} could leave out the steps in which --sparsity prunes: remove one of them");
    }

    /// <summary>Returns all steps that a job's run skips, in the past and in the future.</summary>
    public static StepRanges Resolve(ValidatedJob job)
    {
        StepRanges given = Read(job.Spec);
        if (job.Continued is not { SkipSteps: { } recorded } run) return given;
        var inherited = StepRanges.Parse(recorded);
        return job.Spec.SkipSteps == None ? inherited.UpTo(run.Step) : inherited.Union(given);
    }

    /// <exception cref="UsageException">The checkpoint has already trained a step that the job should skip.</exception>
    public static void CheckResume(JobSpec spec, Checkpoint checkpoint)
    {
        StepRanges past = Read(spec).UpTo(checkpoint.Index.Step);
        if (StepRanges.Parse(checkpoint.Index.SkipSteps).Contains(past)) return;
        throw new UsageException(
            $"{Option} is {spec.SkipSteps}, but {checkpoint.Name} has already trained some of those steps: name an earlier checkpoint "
            + $"with --resume-from, or skip only steps after {checkpoint.Index.Step}");
    }

    /// <summary>Returns whether a job skips a step that an earlier one did not.</summary>
    public static bool AddsSteps(JobSpec spec, JobSpec earlier) => !Read(earlier).Contains(Read(spec));

    /// <summary>Says which steps a run of so many steps has skipped, and which ranges it has not reached.</summary>
    public static void Report(ValidatedJob job, long steps)
    {
        StepRanges skipped = Resolve(job);
        if (skipped.UpTo(steps).Format() is { } past) NoticeLog.Raise(NoticeCode.SkippedSteps, $"the run has skipped the steps {past}");
        if (skipped.After(steps).Format() is not { } future) return;
        NoticeLog.Raise(NoticeCode.UnusedOption, $"{Option} includes {future}, but the run has ended after step {steps}");
    }

    private static StepRanges Read(JobSpec spec)
    {
        try
        {
            return spec.SkipSteps == None ? StepRanges.None : StepRanges.Parse(spec.SkipSteps);
        }
        catch (FormatException error)
        {
            throw new UsageException($"{Option} is '{spec.SkipSteps}', but {error.Message}: pass a range such as 1200:1250, or {None}");
        }
    }
}
