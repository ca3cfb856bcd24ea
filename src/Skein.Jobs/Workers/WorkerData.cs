using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Workloads;

namespace Skein.Jobs;

/// <summary>Reads a job's data in the processes that train on it.</summary>
internal static class WorkerData
{
    /// <summary>Returns whether this process is a rank that checks the data with the others, after the rendezvous.</summary>
    public static bool IsReadTogether(TrainOptions options) =>
        LauncherEnvironment.HasRank() && LauncherEnvironment.Read() is { WorldSize: > 1, Elastic: null } && options.Strategy.HasGroup
        && options.HasOwnData && DataChoice.NamesData(options.Spec);

    /// <summary>Prepares the data, fills in the defaults that suit it, and describes it to the user.</summary>
    public static TrainOptions Prepare(TrainOptions job, ProcessGroup? group = null)
    {
        job = JobResolver.PrepareData(job, group);
        foreach (string line in LaunchSettings.SpeaksForJob ? job.Data!.Report : []) Messages.Inform(line);
        if (group is not { Rank: > 0 }) NoticeLog.Record(DataReport.NoticesIn(job.Data!.Report));
        WorkerMemory.Check(job);
        return job;
    }

    /// <summary>Loads the tensors, which needs LibTorch. A custom workload may be fitted only now, which changes the defaults.</summary>
    public static async Task<TrainOptions> LoadAsync(TrainOptions job, CancellationToken cancellationToken)
    {
        if (job.Network is { } network) await ExternalFiles.FetchAsync(network, cancellationToken);
        return await Usage.OfDataAsync(async () =>
        {
            await job.Data!.LoadAsync(cancellationToken);
            return JobResolver.FillDefaults(job);
        });
    }
}
