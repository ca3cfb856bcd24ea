using Skein.Jobs.Migrations;
using Skein.Workloads.Language;

namespace Skein.Jobs.Resolving;

/// <summary>
/// Implements <see cref="JobSpec.Resolved"/>. A value comes from the first of: its option, the resumed run's resolved values, those of
/// the specification, and today's default.
/// </summary>
/// <remarks>
/// Resolved values are not written as options, because an option says more than its value: <c>--model linear</c> rules out products of
/// columns, and a given learning rate would outlast a change of the optimizer.
/// </remarks>
internal static class ResolvedJob
{
    public const string ModelName = "model";

    /// <summary>Checks the values that are named after an option against that option's range.</summary>
    public static void Check(JobSpec spec)
    {
        foreach ((string name, string value) in ResolvedValues.Parse(spec.Resolved))
        {
            if (value == ResolvedGroup.None || JobOption.Find(name) is not { } option) continue;
            try
            {
                if (option.ValueIn(new JobSpec().With(name, value)) is { } parsed) option.Check(parsed);
            }
            catch (UsageException error)
            {
                throw new UsageException($"'resolved' has {name}={value}, but {error.Message}");
            }
        }
    }

    /// <summary>Makes a job's next choices repeat its stored values.</summary>
    /// <param name="job">The job; not a fold.</param>
    /// <param name="data">Its data; null if that is about to be prepared.</param>
    public static void Follow(ValidatedJob job, TaskData? data)
    {
        string? ofRules = ValuesOfRules.Find(DataRules.Of(job.Spec));
        string? ofRun = job.Resumed?.AppliesTo(data) == true ? job.Resumed.Values : null;
        job.Resolved.Follow(string.Join(',', ofRules, job.Spec.Resolved, ofRun));
    }

    /// <summary>Returns the name of a job's network: the given one, the one that its run chose, or the workload's first.</summary>
    public static string ChooseModel(ValidatedJob job)
    {
        string? stored = job.Resolved.FindStored(ModelName);
        if (job.Spec.Model is { } given && given != stored) return job.Model;
        string model = job.HasOwnData ? job.Workload.Models[0].Name : job.Model;
        if (job.Workload.Models.Any(known => known.Name == stored)) model = stored!;
        job.Resolved.Record(ModelName, model);
        return model;
    }

    /// <summary>Returns the built-in GPT that a stored run took by default, if its command now means a new model; or null.</summary>
    public static string? FindBuiltInLanguageModel(ValidatedJob job, ResumedRun? resumed)
    {
        if (job is not { Spec.Model: null, HasOwnData: true, Network.Language: not null }) return null;
        string? stored = ResolvedValues.Parse(resumed?.Values ?? job.Spec.Resolved).GetValueOrDefault(ModelName);
        return LanguageModel.HasModel(stored) ? stored : null;
    }

    /// <summary>Opens the values that a task chooses for the job's model.</summary>
    public static ResolvedGroup OpenModel(ValidatedJob job) => job.Resolved.Open(ModelName, job.Task.Name, IdentifyModel(job));

    /// <summary>Opens a strategy's values, given the options on which its defaults depend.</summary>
    public static ResolvedGroup OpenStrategy(ValidatedJob job, params string?[] conditions) =>
        job.Resolved.Open("strategy", [job.StrategyKind.Name, .. conditions]);

    /// <summary>Returns the model's name, or the checksum of a pretrained model, whose path may differ between hosts.</summary>
    public static string? IdentifyModel(ValidatedJob job) => Path.IsPathRooted(job.Model) ? job.BaseChecksum : job.Model;

    /// <summary>Names the specification's values for which the job, now fully resolved, has had no use.</summary>
    public static void ReportUnused(JobSpec spec, ResolvedValues chosen)
    {
        string[] unused = chosen.FindUnused(spec.Resolved);
        if (unused.Length == 0) return;
        NoticeLog.Raise(NoticeCode.UnusedOption, $"these values of 'resolved' do not apply to this job: {string.Join(", ", unused)}");
    }
}
