using System.Globalization;
using System.Text.Json;
using Skein.Workloads.Scheduling;

namespace Skein.Jobs.Workers;

/// <summary>Implements <see cref="JobSpec.FitWorkers"/>: chooses how many ranks fit one model. All ranks make the same calls.</summary>
/// <remarks>
/// Timing the network and the trial steps takes about a second.
/// <para>
/// A job with one model fits it on its first workers. The team must have enough memory for its shares of the batch. Jobs that are not
/// timed, such as those on GPUs or with <c>--deterministic</c>, use all workers. With <c>--model auto</c> and fewer than 100,000 training
/// rows per worker, they use teams of a third of the workers. With a lossy strategy or <c>--elastic-batch</c>, each fold uses all workers.
/// </para>
/// <para>
/// The same times show whether fewer hosts would fit as fast, which a note says. For that note alone, a new network of at least 100 steps
/// is also timed with <c>--strategy ddp</c>.
/// </para>
/// <para>
/// Trees, forecasts and recommendations are the same for any team, but a network depends on its size through rounding, dropout and batch
/// norm. <c>job.json</c> therefore records the choice, and <c>--resume</c>, <c>--config</c> and <c>skein replay</c> repeat it. To time
/// another cluster, remove <c>fit_workers</c> and <c>strategy</c> from a copy of that file.
/// </para>
/// <para>
/// A smaller team gets a copy of the encoded rows, which must fit its threshold for streaming. It needs <c>ddp</c>, without options such as
/// <c>--compression</c> or <c>--local-data</c>. An elastic job fits a network on a smaller team only on request. If that whole team is
/// lost, the job returns to its last checkpoint or its last change of workers.
/// </para>
/// <para>
/// The candidates of <c>--model auto</c>, the folds of <c>--folds</c> and the trials of a recommender's search train in parallel, each on
/// its own team of at most <c>--fit-workers</c> workers. A network with <c>--activation-checkpointing</c> or <c>--elastic</c> is not timed.
/// Even for a small table, all hosts exchange many messages to prepare the data and to score the model, which can take longer than the fit.
/// </para>
/// </remarks>
internal static class FitPlacement
{
    private const string Option = FitWorkerSettings.Option;

    // A trial that only advises must be short beside the fit.
    private const int FewestAdvisedSteps = 100;

    /// <summary>Returns the worker with its <see cref="Worker.FitWorkers"/>. A choice by timing is also in its specification.</summary>
    /// <exception cref="UsageException">The requested number of workers cannot have all rows.</exception>
    public static Worker Place(Worker worker)
    {
        // Only the loaded data shows whether each rank has samples of its own.
        PreparedJob options = worker.Options;
        FitWorkerSettings.Check(options);
        int? asked = FitWorkerSettings.Read(options.Spec);
        if (asked > options.WorldSize && options.Elastic is null && worker.Group is not { Rank: > 0 })
        {
            NoticeLog.Raise(NoticeCode.UnusedOption, $"{Option} is {asked}, but the job has {Plural.Count(options.WorldSize, "worker")}");
        }

        if (worker.Group is not { WorldSize: > 1 } group || !FitWorkerSettings.AllowsFewer(options)) return worker;
        if (asked is { } given) return worker with { FitWorkers = CheckMemory(worker, Math.Min(given, group.WorldSize)) };
        // An elastic network stays on all ranks, each of which then has a copy that survives the others.
        if (options is { Elastic: not null, Network: not null }) return worker;
        if (options.Spec.Strategy is not null) NoteSpareHosts(worker, group);
        else if (ChooseByTiming(worker, group) is { } timed)
        {
            JobSpec recorded = options.Spec with { FitWorkers = timed.ToString(CultureInfo.InvariantCulture) };
            return worker with { Options = options with { Spec = recorded }, FitWorkers = timed };
        }

        return worker with { FitWorkers = WidenToHoldRows(worker, options.Task.ChooseFitWorkers(options.Data, group.WorldSize)) };
    }

    /// <summary>Returns a size of teams for independent fits, raised until a team's memory holds a copy of the rows.</summary>
    public static int WidenToHoldRows(Worker worker, int size)
    {
        int workers = worker.Options.WorldSize;
        if (size == workers) return workers;
        size = Math.Max(size, CountFewestWorkers(worker, CountDividedBytes(worker)));
        // A single team that left ranks out would need a copy of the rows, and gain nothing from it.
        return workers / size > 1 ? size : workers;
    }

    /// <summary>Returns the number of ranks on the first host.</summary>
    public static int CountWorkersPerHost(Worker worker, ProcessGroup group)
    {
        // Containers of one machine may look like one host, but the launcher knows that they are not.
        int own = group.TransportName is "shm" or "in-process"
            ? group.WorldSize
            : Math.Min(group.LocalWorldSize, worker.Place.LocalWorldSize);
        return SharedReading.Of(group).Concat(own)[0];
    }

    /// <summary>Times a few trial steps on this rank's rows; returns null if the job's fit cannot be timed.</summary>
    public static FitCost? MeasureCost(PreparedJob options)
    {
        if (options.Network is not null) return options.Device == "cpu" ? NetworkCost.Measure(options) : null;
        FitCost? cost = options.Task.MeasureFit(options.Data);
        // The steps of a job with several fits are whole fits.
        return cost is { Fits: 1 } && options.Spec.MaxSteps < cost.Steps ? cost with { Steps = options.Spec.MaxSteps.Value } : cost;
    }

    /// <summary>Returns the times of the median rank, with the memory of the smallest; null if none can be timed. Collective.</summary>
    public static FitCost? MeasureMedianCost(PreparedJob options, ReadingGroup peers)
    {
        // All ranks take the trial steps, because each would otherwise compile the same code after waiting for the one that does.
        bool hasRows = options.Data.Splits?.Train.Owned.Count != 0;
        FitCost[] costs = [.. peers.Run(() => hasRows ? MeasureCost(options) : null).OfType<FitCost>()];
        if (costs.Length == 0) return null;
        FitCost median = costs.OrderBy(static one => one.DividedSeconds).ElementAt((costs.Length - 1) / 2);
        return median with { FewestRanks = costs.Max(static one => one.FewestRanks) };
    }

    // Rows that every rank has need not move.
    private static long CountDividedBytes(Worker worker) =>
        worker.Options.Data.Splits is { Train.RowPartition: null } ? 0 : worker.Options.Data.CountRowBytes(SharedReading.Of(worker.Group));

    private static int CountFewestWorkers(Worker worker, long rowBytes)
    {
        if (rowBytes == 0) return 1;
        long ownBudget = RowMemory.MeasureBudget(worker.Options.Data.Options.Workers.Local);
        long budget = SharedReading.Of(worker.Group).Concat(ownBudget).Min();
        return RowMemory.CountWorkers(rowBytes, budget, worker.Options.WorldSize);
    }

    private static int WidenToHoldFit(PreparedJob options, ReadingGroup peers, int workers)
    {
        int fewestForFit = peers.Concat(WorkerMemory.CountFewestWorkers(options)).Max();
        return Math.Max(workers, fewestForFit);
    }

    private static int CheckMemory(Worker worker, int workers)
    {
        // A team decodes any images that it cannot keep whenever it needs them.
        bool rereads = worker.Options is { Network: not null, Task.Traits.EncodesRows: false };
        if (workers == worker.Options.WorldSize || rereads) return workers;
        int fewest = CountFewestWorkers(worker, CountDividedBytes(worker));
        // An elastic job that has trained must continue with the memory that it has now.
        if (workers >= fewest || worker.IsSuccessor) return Math.Max(workers, fewest);
        throw new UsageException(
            $"{Option} is {workers}, but the encoded rows need the memory of {fewest} workers: pass {Option} {fewest}, or raise "
            + "SKEIN_DATA_MEMORY");
    }

    // Timing can change a network's last bits, so it needs a job that has left its distribution to Skein, and a network to gain from.
    private static int? ChooseByTiming(Worker worker, ProcessGroup group)
    {
        PreparedJob options = worker.Options;
        ReadingGroup peers = SharedReading.Of(group);
        // Some of the options that rule trial steps out may differ between hosts.
        if (options.Network is not null && peers.Concat(NetworkCost.MayChoose(options)).Contains(false)) return null;
        int workersPerHost = CountWorkersPerHost(worker, group);
        if (workersPerHost >= group.WorldSize) return null;

        long rowBytes = CountDividedBytes(worker);
        int fewest = CountFewestWorkers(worker, rowBytes);
        int? recorded = group.Rank == 0 ? ReadResumedChoice(options) : null;
        int resumed = peers.Concat(recorded ?? 0)[0];
        if (resumed >= fewest) return resumed;
        if (options.Elastic is not null && worker.Timed.Find(peers) is { } earlier) return Math.Max(earlier, fewest);
        fewest = WidenToHoldFit(options, peers, fewest);
        if (options.Network is not null && fewest == group.WorldSize) return fewest;

        if (MeasureMedianCost(options, peers) is not { } cost) return null;
        var cluster = Cluster.Measure(group, workersPerHost);
        cost = cost with { FewestRanks = Math.Clamp(cost.FewestRanks, fewest, group.WorldSize) };
        int chosen = cost.ChooseTeamSize(cluster, rowBytes, cost.FewestRanks);
        if (group.Rank == 0 && CommunicationAdvice.JudgeTrial(options, chosen, cost, cluster, rowBytes) is { } note) NoticeLog.Raise(note);
        worker.Timed.Record(chosen, group.WorldSize);
        return chosen;
    }

    // A network with a given strategy keeps all ranks, so its trial only advises.
    private static void NoteSpareHosts(Worker worker, ProcessGroup group)
    {
        PreparedJob options = worker.Options;
        if (options.Network is null) return;
        int workersPerHost = CountWorkersPerHost(worker, group);
        if (workersPerHost >= group.WorldSize) return;
        ReadingGroup peers = SharedReading.Of(group);
        bool isWorthTrial = options is { Continued: null, Plan.Steps: >= FewestAdvisedSteps } && NetworkCost.MayChoose(options);
        if (peers.Concat(isWorthTrial).Contains(false)) return;

        long rowBytes = CountDividedBytes(worker);
        int fewestForRows = CountFewestWorkers(worker, rowBytes);
        int fewest = WidenToHoldFit(options, peers, fewestForRows);
        if (fewest == group.WorldSize || MeasureMedianCost(options, peers) is not { } cost) return;
        var cluster = Cluster.Measure(group, workersPerHost);
        cost = cost with { FewestRanks = Math.Clamp(cost.FewestRanks, fewest, group.WorldSize) };
        if (group.Rank > 0) return;
        if (CommunicationAdvice.JudgeTrial(options, group.WorldSize, cost, cluster, rowBytes) is { } note) NoticeLog.Raise(note);
    }

    private static int? ReadResumedChoice(PreparedJob options)
    {
        if ((options.RunDirectory ?? RunFiles.LauncherDirectory) is not { } run || !options.Checkpoints.Continues(run)) return null;
        try
        {
            JobSpec earlier = JobSpec.Load(Path.Combine(run, RunFiles.Job));
            if (earlier.Workers != options.WorldSize) return null;
            int? chosen = FitWorkerSettings.Read(earlier);
            // A network that began without a choice has the rounding and the dropout of all workers.
            if (options.Network is not null) chosen ??= options.WorldSize;
            return chosen <= options.WorldSize ? chosen : null;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or JsonException or UsageException)
        {
            // Any choice resumes the run, and differs only in rounding.
            return null;
        }
    }
}
