using Skein.Collectives;
using Skein.Data.Prediction;
using Skein.Workloads;

namespace Skein.Jobs;

/// <summary>Reads a job's data in the processes that train on it.</summary>
internal static class WorkerData
{
    /// <summary>Prepares the data, fills in the defaults that suit it, and describes it to the user.</summary>
    public static TrainOptions Prepare(TrainOptions job, ProcessGroup? group = null)
    {
        DataInspection data = JobResolver.PrepareData(job, group);
        job = JobResolver.FillDefaults(job, data.Fitted);
        foreach (string line in LaunchSettings.SpeaksForJob ? data.Report : []) Messages.Inform(line);
        if (group is not { Rank: > 0 }) NoticeLog.Record(DataReport.NoticesIn(data.Report));
        WorkerMemory.Check(job);
        return job;
    }

    /// <summary>Loads the tensors, which needs LibTorch. A custom workload may be fitted only now, so pass the result to stage 3.</summary>
    public static async Task<TrainingData> LoadAsync(TrainOptions job, CancellationToken cancellationToken)
    {
        await ExternalFiles.FetchAsync(job.Workload, cancellationToken);
        TrainingData data = await Usage.OfDataAsync(() => job.Workload.LoadAsync(cancellationToken));
        return HeldOutSamples.Add(job.Spec, WithThreshold(job.Spec, data));
    }

    /// <summary>Returns the data with the job's <c>--threshold</c> in its target. The result owns the data.</summary>
    /// <exception cref="UsageException">There is a threshold, but not two classes.</exception>
    public static TrainingData WithThreshold(JobSpec spec, TrainingData data)
    {
        if (spec.Threshold is null) return data;
        if (data.Target is { Labels.Count: 2 } target) return data with { Target = target.DecidingAt(spec.Threshold) };
        data.Dispose();
        throw new UsageException(DecisionThresholds.Unusable(data.Target).Message);
    }
}
