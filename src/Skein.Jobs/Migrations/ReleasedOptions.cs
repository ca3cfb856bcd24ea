using System.Security.Cryptography;
using System.Text;

namespace Skein.Jobs.Migrations;

/// <summary>Recognizes a job's options in the checkpoints and folds of releases up to 0.4.0.</summary>
internal static class ReleasedOptions
{
    private static readonly string[] OutsideDigest = ["--workers", "--fit-workers", DataRules.Option];

    private static readonly string[] OutsideFoldKey =
    [
        .. OutsideDigest, "--strategy", "--pause-at", "--chaos", "--chaos-seed", "--elastic", "--redundancy", "--redundancy-every",
        "resolved", "--skip-steps", "--checkpoint-interval", "--resume-from", "--keep", "--keep-every", "--checkpoint-sync", "--grace",
        "--s3-endpoint",
    ];

    /// <summary>Returns the options of a checkpoint that records none, from its run directory; null if that does not tell them.</summary>
    public static SortedDictionary<string, string>? Recover(ValidatedJob job, ResumePoint point) =>
        !point.IsNamed && ReadRun(job) is { } spec ? ResumeRules.Describe(spec) : null;

    /// <summary>Returns whether the run in a job's directory trained on a program's rows, which its checkpoints do not say.</summary>
    public static bool HasProgramRows(ValidatedJob job) => RepeatedCall.HasProgramRows(ReadRun(job));

    /// <summary>Returns whether a checkpoint's options tell this one's value. Those releases left out the adjustable ones.</summary>
    public static bool IsKnown(JobOption option, IReadOnlyDictionary<string, string> recorded) =>
        !option.Declared.IsAdjustable || recorded.ContainsKey(option.Name) || recorded.ContainsKey(RunExtension.DigestName);

    /// <summary>Returns whether release 0.4.0 has recorded these options for the same command.</summary>
    public static bool HasDigest(IReadOnlyDictionary<string, string> recorded, JobSpec spec)
    {
        IEnumerable<JobOption> options = JobOption.All.Where(static option => option.IsRecorded && !OutsideDigest.Contains(option.Name));
        string words = string.Join('\n', options.SelectMany(option => option.ToArguments(spec)));
        return recorded.GetValueOrDefault("digest") == Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(words)));
    }

    /// <summary>Returns the texts that the keys of a job's folds may have hashed: with the options that only observe, or without.</summary>
    public static string[] DescribeFolds(JobSpec spec)
    {
        spec = spec.ToRepeatable().Without(OutsideFoldKey.Select(JobOption.Get));
        return [spec.ToJson(), spec.Without(JobOption.All.Where(static option => option.Affects(Effect.Observation))).ToJson()];
    }

    private static JobSpec? ReadRun(ValidatedJob job) =>
        CheckpointSettings.RunOf(job.RunDirectory) is { } run ? ResumeRules.ReadJob(run) : null;
}
