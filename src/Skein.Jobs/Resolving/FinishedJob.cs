using System.Text;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Jobs.Resolving;

/// <summary>Reads the <c>job.json</c> of a finished run, and compares a later job with it.</summary>
internal static class FinishedJob
{
    // The file spells out their defaults, so leaving one out changes nothing.
    private static readonly string[] SpelledOut = ["--workload", "--model", "--set", "resolved"];

    /// <summary>Returns the job that has finished in a run directory; null if none has, or its file is damaged.</summary>
    /// <param name="spec">The job that uses the directory now.</param>
    /// <param name="run">Its local directory. Only the first node stages a bucket's files there, and only once the job starts.</param>
    public static JobSpec? Read(JobSpec spec, string run)
    {
        if (RunUrl.OfJob(spec.RunDirectory) is { } url) return Download(CheckpointLocation.Open(url, spec.S3Endpoint).AsBucket!);
        return run.Length > 0 && File.Exists(Path.Combine(run, RunFiles.Summary)) ? ResumeRules.ReadJob(run) : null;
    }

    /// <summary>Returns the options with which a job asks for another model than the finished one.</summary>
    public static JobOption[] FindChanges(JobSpec spec, JobSpec finished)
    {
        JobSpec asked = spec.ToRepeatable() with { DataRules = finished.DataRules };
        return Array.FindAll(JobChanges.Between(asked, finished, Effect.Result), AsksForAnotherModel);

        bool AsksForAnotherModel(JobOption option)
        {
            if (option.Name == SkipSettings.Option) return SkipSettings.AddsSteps(asked, finished);
            return !option.Declared.IsAdjustable && (asked.Has(option) || !SpelledOut.Contains(option.Name));
        }
    }

    private static JobSpec? Download(Bucket run)
    {
        try
        {
            Dictionary<string, BucketFile> files = run.ListFolder("").Files.ToDictionary(static file => file.Key);
            if (!files.ContainsKey(RunFiles.Summary) || !files.TryGetValue(RunFiles.Job, out BucketFile? job)) return null;
            return JobFile.Parse(Encoding.UTF8.GetString(run.Get(job, run.Timeouts)), RunFiles.Job);
        }
        catch (Exception error) when (error is UsageException or InvalidDataException or FileNotFoundException)
        {
            // A new run does not need the file, and staging reports a missing bucket.
            return null;
        }
    }
}
