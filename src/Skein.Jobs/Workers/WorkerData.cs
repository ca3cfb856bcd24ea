using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Jobs.Results;
using Skein.Training.LibTorch;

namespace Skein.Jobs.Workers;

/// <summary>Reads a job's data in the processes that train on it.</summary>
internal static class WorkerData
{
    /// <summary>Returns whether the ranks prepare the data after their rendezvous, and in an elastic job after each one.</summary>
    public static bool IsReadTogether(ValidatedJob job) => IsLeftToRanks(job)
        || job.DataGroup == OptionalGroup.Formed
        || (LauncherEnvironment.HasRank() && job is { WorldSize: > 1, Elastic: null, Strategy.Traits.HasGroup: true, HasOwnData: true }
            && DataChoice.NamesData(job.Spec));

    /// <summary>Prepares the data, fills in the defaults that suit it, and describes it to the user.</summary>
    public static PreparedJob Prepare(ValidatedJob asked, ProcessGroup? group = null, KeptData? kept = null)
    {
        asked.Context.Phases.Enter(JobPhase.Prepare);
        // An elastic worker that has trained must continue with the memory that it has.
        bool isFirst = asked is not PreparedJob;
        bool speaks = IsLeftToRanks(asked) ? group is { Rank: 0 } && isFirst : LaunchSettings.SpeaksForJob;
        PreparedJob job = JobResolver.PrepareData(asked, group, kept: kept);
        job = MicroBatchChoice.FitToHost(job);
        if (speaks) Print(job.Data.Report);
        if (group is not { Rank: > 0 }) NoticeLog.Record(DataReport.NoticesIn(job.Data.Report));
        if (speaks && BaseModel.DescribeChange(job.Spec, job.BaseChecksum) is { } change)
        {
            NoticeLog.Raise(NoticeCode.ChangedSettings, $"{change}, so this job trains another model");
        }

        if (isFirst) WorkerMemory.Check(job, speaks);
        return job;
    }

    /// <summary>Loads the tensors, which needs LibTorch. A custom workload may be fitted only now, which changes the defaults.</summary>
    public static async Task<PreparedJob> LoadAsync(PreparedJob job, CancellationToken cancellationToken)
    {
        job.Context.Phases.Enter(JobPhase.Prepare);
        if (job.Network is { } network)
        {
            IntraOpThreads.ReleaseTeamsOfPool();
            await ExternalFiles.FetchAsync(network, cancellationToken);
        }

        return await Usage.OfDataAsync(async () =>
        {
            await job.Data.LoadAsync(cancellationToken);
            PreparedJob loaded = JobResolver.CompletePlan(job);
            loaded.Strategy.CheckModel(loaded);
            return loaded;
        });
    }

    private static void Print(IReadOnlyList<string> report)
    {
        foreach (string line in DataReport.LinesIn(report)) Messages.Inform(line);
        foreach (Notice notice in DataReport.NoticesIn(report)) HostProcess.WriteNotice(notice);
    }

    private static bool IsLeftToRanks(ValidatedJob job) => job.Task.Traits.DividesData
        && job.Strategy.Traits.PreparesDataOnWorkers
        && (job.WorldSize > 1 || job.Elastic is not null);
}
