using System.Text.Json;
using Skein.Workloads.Migrations;

namespace Skein.Jobs.Resolving;

/// <summary>The resolved values of the run that a job resumes.</summary>
/// <param name="Values">The text of its <see cref="ResolvedValues"/>.</param>
/// <param name="Step">The step of the checkpoint that has them.</param>
/// <param name="RowChecksum">The run's training rows, if other rows would start a new run, which chooses for itself; or null.</param>
internal sealed record ResumedRun(string Values, long Step, uint? RowChecksum)
{
    private const string FoldSuffix = ".resolved";
    private const int LargestFile = 1 << 16;

    /// <summary>The steps that the run skips; null for none.</summary>
    public string? SkipSteps { get; init; }

    /// <summary>The flags that this resume or an earlier one has changed, between commas; null for none.</summary>
    public string? ChangedOptions { get; init; }

    /// <summary>Reads them from this host's checkpoint or folds; returns null if the job resumes nothing.</summary>
    public static ResumedRun? Find(ValidatedJob job, CheckpointIndex? index)
    {
        CheckpointSettings checkpoints = job.Checkpoints;
        if (index is null) return checkpoints.Resume ? FindBesideFolds(job) : null;
        bool comparesRows = index is { Order.Preprocessing: not null } or { IsAutomatic: true, Order: not null };
        bool yieldsToNewRows = job.HasOwnData && comparesRows
            && (RepeatedCall.YieldsToRows(job, index) || checkpoints.RepeatsFinishedRun(job, index));
        return new(index.Resolved ?? EarlierPlans.Unrecorded, index.Step, yieldsToNewRows ? index.Order!.Fingerprint : null)
        {
            SkipSteps = checkpoints.FindSkippedSteps(job.RunDirectory, index),
            ChangedOptions = ResumeRules.ListChangedOptions(job.Spec, index),
        };
    }

    /// <summary>Stores a job's values beside the work of its folds, which precedes its first checkpoint.</summary>
    public static void WriteBesideFolds(PreparedJob job, CheckpointStorage storage, string name)
    {
        if (storage.Files("").ContainsKey(name + FoldSuffix)) return;
        var run = new ResumedRun(job.Resolved.Format(), Step: 0, job.Data.Splits!.Train.Fingerprint());
        storage.Write("", name + FoldSuffix, new MemoryStream(JsonSerializer.SerializeToUtf8Bytes(run, RunWriter.Json)));
    }

    /// <summary>
    /// Returns the job with the run of a rank that has trained, or else the latest, since hosts may share no disk. If one host has found
    /// the work of a <see cref="RepeatedCall"/>, all resume it. Collective.
    /// </summary>
    public static ValidatedJob Agree(ValidatedJob job, bool hasTrained, ProcessGroup group)
    {
        Offer[] offers = group.GatherObjects(new Offer(job.Resumed, hasTrained, job.Checkpoints.IsResumeImplied, job.Spec.DataRules));
        if (offers.Any(static offer => offer.IsResumeImplied)) job = job with { Checkpoints = job.Checkpoints.ImplyResume() };
        Offer latest = offers.MaxBy(static offer => (offer.HasTrained, offer.Run?.Step ?? -1, offer.DataRules is not null))!;
        return job with { Resumed = latest.Run, Spec = job.Spec with { DataRules = latest.DataRules } };
    }

    public bool AppliesTo(TaskData? data) => RowChecksum is null || data?.Splits?.Train.Fingerprint() == RowChecksum;

    private static ResumedRun? FindBesideFolds(ValidatedJob job)
    {
        try
        {
            CheckpointStorage storage = job.Checkpoints.StorageOf(CheckpointSettings.RunOf(job.RunDirectory) ?? "");
            (string name, long length) = storage.Files("").FirstOrDefault(static file => Path.GetExtension(file.Key) == FoldSuffix);
            if (length is 0 or > LargestFile) return null;
            return JsonSerializer.Deserialize<ResumedRun>(storage.ReadAll("", name, length), RunWriter.Json);
        }
        catch (Exception error) when (error is JsonException or IOException or UnauthorizedAccessException)
        {
            // Resuming reports a storage that cannot be read.
            return null;
        }
    }

    private sealed record Offer(ResumedRun? Run, bool HasTrained, bool IsResumeImplied, int? DataRules);
}
