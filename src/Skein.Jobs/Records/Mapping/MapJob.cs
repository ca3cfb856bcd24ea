using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage.Lake;
using Skein.Data.Tables;
using Skein.Data.Tables.Records;
using Skein.Data.Tables.Writing;

namespace Skein.Jobs.Records.Mapping;

/// <summary>One call of a map: plans the parts, has the ranks map the missing ones, and finishes the output.</summary>
internal sealed class MapJob(string input, string output, IRecordFunction function, MapOptions options, CancellationToken cancellationToken)
{
    private readonly MapFolder folder = new(output, options.S3Endpoint);
    private IDisposable? folderLock;

    // Later generations also keep the parts that this call has written.
    private long? reusedRows;

    /// <summary>The name of the launched job, which its restarted ranks share; null without a launcher.</summary>
    public string? JobId { get; init; }

    /// <summary>Returns the result without the other ranks, if this job has finished the output already; otherwise null.</summary>
    public MapResult? TryPass()
    {
        if (!MayPass()) return null;
        MapPlan plan = Plan(ReadingGroup.Alone, mayRecut: false, keepsFinished: true);
        return IsUpToDate(plan) ? Finish(plan, [], []) : null;
    }

    /// <summary>Runs one generation, alone or with a group. Returns null if the ranks must rendezvous again.</summary>
    public async Task<MapResult?> RunAsync(ProcessGroup? group)
    {
        try
        {
            return await Task.Factory.StartNew(
                () => Run(group), CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
        }
        finally
        {
            // The next generation may have another rank 0.
            folderLock?.Dispose();
            folderLock = null;
        }
    }

    private MapResult? Run(ProcessGroup? group)
    {
        CheckOptions();
        ReadingGroup ranks = SharedReading.Of(group);
        if (group is not null && !AreAtSameCall(ranks, group.Generation)) return null;
        MapPlan plan = Plan(ranks, mayRecut: group is not { Generation: > 0 }, keepsFinished: options.Incremental);
        if (group is not null) folder.RefuseUnshared(group);
        reusedRows ??= plan.Kept.Values.Sum(static part => part.Rows);
        ranks.Together(() =>
        {
            if (ranks.Rank == 0) Begin(plan);
        });

        MapPart[] missing = [.. plan.Manifest.Parts.Except(plan.Finished.Keys)];
        int kept = plan.Finished.Count;
        int count = plan.Manifest.Parts.Length;
        var workers = new MapWorkers(group, ranks, plan.Input, (cursor, part, token) => WritePart(plan, cursor, part, token));
        PartReceipt[] mapped = workers.Run(missing, options.Workers, done => ReportProgress(kept + done, count), cancellationToken);
        if (mapped.Length < missing.Length) return null;

        List<Notice> notices = plan.Input.GatherNotices(hasReadAll: plan.Kept.Count == 0);
        return ranks.RunOnFirst(() => Finish(plan, mapped, notices));

        void ReportProgress(long done, int total)
        {
            var progress = new JobProgress(done, double.NaN) { Steps = total, StepName = "part" };
            JobHost.Report(progress);
            if (ranks.Rank == 0) Messages.Inform(progress.ToString());
        }
    }

    private void CheckOptions()
    {
        Usage.AtLeast(nameof(options.Workers), options.Workers, 1);
        if (options.Reading.Progress is not null) throw new UsageException("a map does not call Reading.Progress: set JobRunner.Progress");
        if (options.S3Endpoint is not null && LocalPath.SchemeOf(input) is null && LocalPath.SchemeOf(output) is null)
        {
            throw new UsageException($"S3Endpoint is set, but {input} and {output} are local: remove it");
        }
    }

    /// <summary>Returns false if a restarted rank has waited at an earlier map of the program, which the others have finished.</summary>
    private bool AreAtSameCall(ReadingGroup ranks, long generation)
    {
        string columns = options.KeepColumns ? $"all columns, {function.Signature}" : function.Signature;
        string[] calls = ranks.AllGather($"({columns}) to {output}, reading with {MapManifest.Describe(options.Reading)}");
        int other = Array.FindIndex(calls, call => call != calls[0]);
        if (other < 0) return true;
        if (generation > 0 && ranks.Run(MayPass).Contains(true)) return false;
        throw new UsageException($"rank 0 writes {calls[0]}, but rank {other} writes {calls[other]}: make the same call on every rank");
    }

    // An earlier job's function may have given other records.
    private bool MayPass() => options.Incremental ? folder.IsFinished() : JobId is not null && folder.IsFinishedBy(JobId);

    private Table OpenTable(ReadingGroup ranks)
    {
        ranks.Together(PreparePaths);
        LakeTables.Pin(input, ranks);
        TableOptions reading = options.Reading.Under(DataRuleSet.Latest) with { DefersOpening = true, SharesStrings = true };
        return ranks.Together(() => Table.Open(input, reading with { ReadsMembers = true, KeepsSource = true }));
    }

    private void PreparePaths()
    {
        if (options.S3Endpoint is not null || LacksStore(input) || LacksStore(output)) S3Data.Register(options.S3Endpoint);
        folder.RefuseInside(input);

        static bool LacksStore(string path) => LocalPath.SchemeOf(path) is not null && ObjectStore.Of(path) is null;
    }

    private MapPlan Plan(ReadingGroup ranks, bool mayRecut, bool keepsFinished)
    {
        Table table = OpenTable(ranks);
        table.CheckCopies(ranks);
        ranks.Together(() => RefuseJoinedSplits(table.StoredFiles));
        return new MapPlanner(folder, function, options, ranks).Plan(table, mayRecut, keepsFinished, cancellationToken);
    }

    private void RefuseJoinedSplits(DataFile[] files)
    {
        bool hasTraining = files.Any(static file => SplitFiles.RoleOf(file, anywhere: true) == RowRole.Training);
        DataFile[] heldOut = Array.FindAll(files, file => SplitFiles.RoleOf(file, hasTraining) is RowRole.Test or RowRole.Validation);
        if (heldOut.Length == 0 || heldOut.Length == files.Length) return;
        throw new InvalidDataException(
            $"{SplitFiles.NameOf(heldOut)} is held-out data by its name, but {output} would join it with the other files, so a model would "
            + "train on it: map each split to its own folder, such as features/train and features/test, or rename the file");
    }

    private bool IsUpToDate(MapPlan plan) => plan.Target == folder
        && plan.Change is null && plan.Finished.Count == plan.Manifest.Parts.Length && folder.HoldsOnly(plan.Manifest.Parts);

    private void Begin(MapPlan plan)
    {
        // A complete output needs no lock, so any number of programs can pass it at once.
        if (!IsUpToDate(plan))
        {
            folderLock = folder.Lock();
            folder.RefuseRewritten(plan.Manifest, plan.Stored);
            if (plan.Target != folder) plan.Target.RefuseRewritten(plan.Manifest, plan.Continued);
            plan.Target.Begin(plan.Manifest, [.. plan.Kept.Keys]);
        }

        if (plan.Change is not null) Messages.Inform($"{plan.Change}, so the affected parts are mapped again");
        string parts = Plural.Count(plan.Manifest.Parts.Length, "part");
        if (plan.Kept.Count > 0) Messages.Inform($"{output} already has {plan.Kept.Count} of {parts}");
    }

    private PartReceipt WritePart(MapPlan plan, MapCursor cursor, MapPart part, CancellationToken token)
    {
        PartReceipt? earlier = plan.Kept.GetValueOrDefault(part);
        PartReceipt receipt = (earlier ?? new(function.Build)) with { TypeRevision = plan.Manifest.TypeRevision };
        if (earlier is not null)
        {
            plan.Target.RewritePart(part.Name, receipt, (source, target) => RetypedPart.Write(source, target, function.Outputs));
            return receipt;
        }

        IEnumerable<Column[]> records = function.Apply(cursor.Read(part, receipt, token), receipt, options.Reading.SkipBadRows, token);
        plan.Target.WritePart(part.Name, receipt, file => TableWriter.Write(file, function.Outputs, records));
        return receipt;
    }

    private MapResult Finish(MapPlan plan, PartReceipt[] mapped, List<Notice> notices)
    {
        if (plan.Target != folder) folder.TakeStagedParts(plan.Manifest);
        if (folderLock is not null) folder.Finish(plan.Manifest, JobId);
        PartReceipt[] parts = [.. plan.Finished.Values, .. mapped];
        long rows = parts.Sum(static part => part.Rows);
        var result = new MapResult(rows, parts.Sum(static part => part.Records), parts.Sum(static part => part.SkippedRows))
        {
            ReusedRows = reusedRows ?? rows,
        };
        if (result.SkippedRows > 0) notices.Add(NoticeCode.BadRows, $"skipped {Plural.Count(result.SkippedRows, "bad row")} of {input}");
        foreach (Notice notice in notices.Reword(MapOptions.Explain))
        {
            bool mayBeMisread = notice.Kind is NoticeCode.AmbiguousValues or NoticeCode.MissingValues;
            if (mayBeMisread) JobHost.RaiseAlways(notice);
            else NoticeLog.Raise(notice);
        }

        Messages.Inform($"mapped {Plural.Count(result.Rows, "row")} to {Plural.Count(result.Records, "record")} in {output}");
        return result;
    }
}
