using Skein.Jobs.Results;

namespace Skein.Jobs.Workers;

/// <summary>
/// A worker's data. A rank's share depends on the number of ranks, so each generation of an elastic job divides the rows again: from the
/// survivors' memory if the task has <see cref="KeptData"/>, and otherwise by reading them.
/// </summary>
internal sealed class GenerationData(ValidatedJob options, ProcessGroupOptions place) : IDisposable
{
    private readonly bool isElastic = place.Elastic is not null;
    private readonly KeptData? kept = place.Elastic is null ? null : options.Task.CreateKeptData();
    private (int Rows, (uint?, string?) Identity)? trained;

    // For each rank of an elastic job's generation, whether it has not trained yet.
    private bool[] areNew = [];

    /// <summary>The job with the latest generation's size, and its data once that is read.</summary>
    public ValidatedJob Options { get; private set; } = options;

    private PreparedJob Prepared => (PreparedJob)Options;

    private bool HasJoiners => areNew.Contains(true) && areNew.Contains(false);

    // The rank whose options the others must have.
    private int FirstMember => Math.Max(0, Array.IndexOf(areNew, false));

    /// <summary>Moves to a new generation, once nothing uses the previous one's data. Collective.</summary>
    /// <exception cref="UsageException">The data is bad or has changed, or this worker joins with other data or options.</exception>
    /// <exception cref="PeerLostException">A worker was lost, or has been turned away.</exception>
    public async Task<PreparedJob> EnterAsync(ProcessGroup? group, CancellationToken cancellationToken)
    {
        Options.Resolved.IsRecorded = false;
        bool hasTrained = trained is not null;
        // Another host may have found work to continue, even if this one has not.
        if (group is { WorldSize: > 1 }) AgreeOnResumedRun(group);
        if (!isElastic && group is { WorldSize: > 1 }) await CompareOptionsAsync(group);
        if (isElastic) await DivideAgainAsync(group!, cancellationToken);
        else if (Options is not PreparedJob) await LoadAsync(group!, cancellationToken);
        Options = GpuAgreement.Agree(Prepared, place, group, hasTrained);
        return Prepared;
    }

    /// <summary>Compares the options of an elastic job's new ranks, before they get any state. Collective.</summary>
    /// <inheritdoc cref="EnterAsync" path="/exception"/>
    public async Task CheckNewRanksAsync(ProcessGroup group)
    {
        areNew = group.GatherObjects(trained is null);
        if (!areNew.Contains(true)) return;
        await AdmitAsync(group, () =>
        {
            RankOptions local = RankOptions.Of(Options, place, isJoined: HasJoiners).BeforeResume();
            SharedOptions.Check(local, SharedReading.Of(group), FirstMember);
            return Task.CompletedTask;
        });
    }

    /// <summary>Makes later generations keep the batch that the link has given a job.</summary>
    public void KeepBatch(PreparedJob job) => Options = job;

    /// <summary>Throws unless all ranks have the same data. Collective.</summary>
    public static void CompareRanks(Worker worker)
    {
        PreparedJob job = worker.Options;
        job.Context.Phases.Enter(JobPhase.Prepare);
        ReadingGroup ranks = SharedReading.Of(worker.Group);
        if (ranks.Size > 1 && job.Data is { Options.Data.Length: > 0 } data) Usage.Refusing(Usage.IsBadData, () => data.CheckSame(ranks));
        if (job.Spec.LocalData) DataListing.GatherLocalFiles(ranks);
    }

    public void Dispose()
    {
        // Workers that are threads share their data.
        if (!Options.UsesThreads) DisposeData();
        kept?.Dispose();
    }

    private void DisposeData() => (Options as PreparedJob)?.Data.Dispose();

    private async Task CompareOptionsAsync(ProcessGroup group)
    {
        var local = RankOptions.Of(Options, place, isJoined: HasJoiners);
        if (Options is PreparedJob loaded && !WorkerData.IsReadTogether(Options)) local = local.WithData(loaded);
        int first = FirstMember;
        RankOptions[] all = SharedOptions.Check(local, SharedReading.Of(group), first);
        await SharedOptions.CheckRowsAsync(all, first, SharedReading.Of(group), host => IdentifyRowsAsync(host, group));
        Options = all[first].CopyTo(Options);
    }

    /// <summary>Prepares the data with another host's options, only to see which rows they give. Collective.</summary>
    private async Task<string> IdentifyRowsAsync(RankOptions host, ProcessGroup group)
    {
        PreparedJob trial = JobResolver.PrepareData(host.CopyTo(Options) with { Resolved = new(), Decisions = new() }, group);
        using TaskData data = trial.Data;
        await WorkerData.LoadAsync(trial, CancellationToken.None);
        return RankOptions.IdentifyRows(data);
    }

    private void AgreeOnResumedRun(ProcessGroup group)
    {
        ResumedRun? local = Options.Resumed;
        Options = ResumedRun.Agree(Options, hasTrained: trained is not null, group);
        if (Options.Resumed == local) return;
        if (!WorkerData.IsReadTogether(Options)) Options = JobResolver.Plan(Prepared);
    }

    private Task DivideAgainAsync(ProcessGroup group, CancellationToken cancellationToken)
    {
        Options = JobResolver.Resize(Options, group.WorldSize);
        return AdmitAsync(group, async () =>
        {
            if (areNew.Contains(true)) await CompareOptionsAsync(group);
            if (WorkerData.IsReadTogether(Options)) await LoadAsync(group, cancellationToken);
            Usage.Refusing(Usage.IsBadData, () => CheckSame(SharedReading.Of(group)));
            trained = (Prepared.Data.Rows, Prepared.Data.Identity);
        });
    }

    /// <summary>Runs a check that fails on all ranks or on none. If it fails while workers join, only they leave the job.</summary>
    private async Task AdmitAsync(ProcessGroup group, Func<Task> check)
    {
        try
        {
            await check();
        }
        catch (UsageException error) when (HasJoiners && trained is null)
        {
            var refusal = new UsageException($"this worker cannot join the job, which continues without it: {error.Message}");
            group.ExplainLeaving(refusal);
            throw refusal;
        }
        catch (UsageException) when (HasJoiners)
        {
            // Bad data is found on all ranks, so the joiners leave, and this call fails. The next generation shows whether it was theirs.
            await group.BarrierAsync();
            throw;
        }
    }

    private async Task LoadAsync(ProcessGroup group, CancellationToken cancellationToken)
    {
        DisposeData();
        try
        {
            Options = WorkerData.Prepare(Options, group, kept);
            // A rank that has trained must still save its state after a SIGTERM.
            Options = await WorkerData.LoadAsync(Prepared, trained is null ? cancellationToken : CancellationToken.None);
        }
        catch (UsageException) when (kept is { HasFailed: true })
        {
            // The lost rows did not come out as before. Only a whole preparation can tell whether the data has changed.
            kept.Dispose();
            await LoadAsync(group, cancellationToken);
        }
    }

    private void CheckSame(ReadingGroup ranks)
    {
        TaskData data = Prepared.Data;
        bool hasChanged = trained is not null && trained != (data.Rows, data.Identity);
        if (ranks.Concat(hasChanged).Contains(true))
        {
            throw new InvalidDataException(
                $"the files of {Options.Spec.Workload} have changed since the job started, and it needs them when its workers change: "
                + "restore them and pass --resume, or start a new run");
        }

        // Ranks that prepare together have compared their files already.
        if (HasJoiners && !WorkerData.IsReadTogether(Options) && data.Options.Data.Length > 0) data.CheckSame(ranks);
    }
}
