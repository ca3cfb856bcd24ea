using Skein.Collectives;
using Skein.Collectives.Files;
using Skein.Data;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>One call of a map: cuts the input into parts, divides the missing ones among the ranks, and finishes the output.</summary>
internal sealed class MapJob(string input, string output, IRecordFunction function, MapOptions options, CancellationToken cancellationToken)
{
    private readonly MapFolder folder = new(output, options.S3Endpoint);
    private IDisposable? folderLock;

    public bool IsFinished() => folder.IsFinished();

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
        Table table = OpenTable(ranks);
        table.CheckCopies(ranks);
        MapManifest manifest = Plan(table, ranks);
        var parts = MapInput.Open(table, manifest.Cuts, function.Inputs, ranks);
        if (group is not null) folder.RefuseUnshared(group);
        PartReceipt?[] stored = OnFirstRank(ranks, () => Begin(manifest));

        int[] missing = [.. Enumerable.Range(0, stored.Length).Where(part => stored[part] is null)];
        int kept = stored.Length - missing.Length;
        if (kept > 0 && ranks.Rank == 0) Messages.Inform($"{output} already has {kept} of {Plural.Count(stored.Length, "part")}");
        var workers = new MapWorkers(group, ranks, (part, token) => MapPart(parts, part, token));
        PartReceipt[] mapped = workers.Run(missing, options.Workers, done => ReportProgress(kept + done, stored.Length), cancellationToken);
        if (mapped.Length < missing.Length) return null;

        List<Notice> notices = parts.GatherNotices(hasReadAll: kept == 0);
        return OnFirstRank(ranks, () => Finish([.. stored.OfType<PartReceipt>(), .. mapped], notices));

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
        string[] calls = ranks.AllGather($"({function.Signature}) to {output}, reading with {MapManifest.Describe(options.Reading)}");
        int other = Array.FindIndex(calls, call => call != calls[0]);
        if (other < 0) return true;
        if (generation > 0 && ranks.Run(IsFinished).Contains(true)) return false;
        throw new UsageException($"rank 0 writes {calls[0]}, but rank {other} writes {calls[other]}: make the same call on every rank");
    }

    private Table OpenTable(ReadingGroup ranks)
    {
        ranks.Together(PreparePaths);
        LakeTables.Pin(input, ranks);
        TableOptions reading = options.Reading.Under(DataRuleSet.Latest) with { DefersOpening = true, SharesStrings = true };
        return ranks.Together(() => Table.Open(input, reading));
    }

    private void PreparePaths()
    {
        if (options.S3Endpoint is not null || LacksStore(input) || LacksStore(output)) S3Data.Register(options.S3Endpoint);
        folder.RefuseInside(input);

        static bool LacksStore(string path) => LocalPath.SchemeOf(path) is not null && ObjectStore.Of(path) is null;
    }

    private MapManifest Plan(Table table, ReadingGroup ranks)
    {
        MappedFile[] files = ForEachFile(file => MappedFile.Read(file, cancellationToken));
        var wanted = new MapManifest(files, MapManifest.Describe(options.Reading), function.Signature);
        MapManifest? stored = OnFirstRank(ranks, () => folder.ReadManifest(wanted));
        if (stored is not null) return stored;
        long bytes = files.Sum(static file => file.Length);
        FileSurvey[][] cuts = ForEachFile(file => FileCuts.Survey(file, bytes, table.Options, cancellationToken));
        return wanted with { Cuts = cuts };

        // A cancelled rank still answers the others, so that they do not take it for lost.
        T[] ForEachFile<T>(Converter<DataFile, T> read)
        {
            T[]?[] shares = ranks.Run(() => UnlessCancelled(() => Array.ConvertAll(ranks.ShareOf(table.StoredFiles), read)));
            return [.. shares.SelectMany(share => share ?? throw new OperationCanceledException(cancellationToken))];
        }
    }

    private PartReceipt?[] Begin(MapManifest manifest)
    {
        // A complete output needs no lock, so any number of restarted ranks can pass it at once.
        if (IsFinished())
        {
            var all = ReadReceipts(manifest);
            if (!all.Contains(null)) return all;
        }

        folderLock = folder.Lock();
        PartReceipt?[] receipts = ReadReceipts(manifest);
        folder.Begin(manifest);
        return receipts;
    }

    private PartReceipt?[] ReadReceipts(MapManifest manifest)
    {
        // Another program may have written the folder since the plan was made.
        _ = folder.ReadManifest(manifest);
        PartReceipt?[] receipts = folder.ReadReceipts(manifest.CountParts());
        if (options.AllowChangedProgram || receipts.OfType<PartReceipt>().All(receipt => receipt.Build == function.Build)) return receipts;
        throw new InvalidDataException(
            $"{output} has parts from another build of the program, whose function may differ: delete the folder, or set "
            + $"{nameof(options.AllowChangedProgram)} to keep them");
    }

    private PartReceipt MapPart(MapInput parts, int part, CancellationToken token)
    {
        var receipt = new PartReceipt(function.Build);
        IEnumerable<Column[]> records = function.Apply(parts.Read(part), receipt, options.Reading.SkipBadRows, token);
        folder.WritePart(part, parts.PartCount, receipt, file => TableWriter.Write(file, function.Outputs, records));
        return receipt;
    }

    private MapResult Finish(PartReceipt[] parts, List<Notice> notices)
    {
        if (folderLock is not null) folder.Finish();
        var result = new MapResult(
            parts.Sum(static part => part.Rows), parts.Sum(static part => part.Records), parts.Sum(static part => part.SkippedRows));
        if (result.SkippedRows > 0) notices.Add(NoticeCode.BadRows, $"skipped {Plural.Count(result.SkippedRows, "bad row")} of {input}");
        foreach (Notice notice in notices) NoticeLog.Raise(notice with { Text = MapOptions.Explain(notice.Text) });
        Messages.Inform($"mapped {Plural.Count(result.Rows, "row")} to {Plural.Count(result.Records, "record")} in {output}");
        return result;
    }

    private static T OnFirstRank<T>(ReadingGroup ranks, Func<T> work) => ranks.Run(() => ranks.Rank == 0 ? work() : default)[0]!;

    private static T[]? UnlessCancelled<T>(Func<T[]> work)
    {
        try
        {
            return work();
        }
        catch (OperationCanceledException)
        {
            return null;
        }
    }
}
