using Skein.Collectives;
using Skein.Core.Memory;
using Skein.Core.Platform;
using Skein.Workloads.Trees.Federated;

namespace Skein.Workloads.Trees;

/// <summary>The boosters of this process, in a group whose ranks all grow the trees.</summary>
/// <remarks>
/// LightGBM's serial and data-parallel learners choose different splits now and then, above all of categories. So that the trees do not
/// depend on the number of workers, a lone worker runs the data-parallel learner too, as two ranks that divide its threads.
/// <para>
/// When LightGBM splits a leaf of which a rank has no rows, its <c>ParallelPartitionRunner</c> takes the number of rows that go left from
/// the four bytes before two arrays. They are zero with glibc's allocator. With any other the process crashes, so then every booster holds
/// all rows. A federation's site cannot, and uses a <see cref="GuardedGrower"/> on every system, unless an option draws random numbers.
/// LightGBM's pull request 7418, merged after 4.7.0, corrects this. With a release that has it, every system can divide the rows.
/// </para>
/// </remarks>
internal sealed class LocalBoosters : IRoundSource
{
    private const int LargeTableValues = 1 << 26, LargeSampleBytes = 128 << 20;

    private Booster[] boosters = [];
    private BoosterPair? pair;
    private LightGbmThreads? threads;

    private LocalBoosters() { }

    /// <summary>The first booster's network, which counts its traffic.</summary>
    public TreeNetwork Network => boosters[0].Network;

    /// <summary>Whether LightGBM survives splitting a leaf of which a booster has no rows.</summary>
    public static bool CanDivideRows => SystemMemory.Current.HasZerosBeforeBlocks;

    /// <summary>Reads this rank's share of the rows into bins. Collective.</summary>
    /// <param name="plan">The rows and the options.</param>
    /// <param name="group">The workers; null runs LightGBM's serial learner in this process, or joins the plan's federation.</param>
    public static LocalBoosters Load(BoosterPlan plan, ProcessGroup? group)
    {
        var local = new LocalBoosters();
        try
        {
            local.Start(plan, group);
            return local;
        }
        catch
        {
            local.Dispose();
            throw;
        }
    }

    /// <summary>Returns whether the memory of the bins' sample is worth a full collection before the rows are read.</summary>
    public static bool ReturnsSample(int features, double rows, TreeSettings settings) =>
        rows * features > LargeTableValues || TreeBins.EstimateSampleBytes(features, rows, settings) > LargeSampleBytes;

    public BoostingRound Grow() => RunOnAll(static booster => booster.Grow());

    public void Dispose()
    {
        foreach (Booster booster in boosters) booster.Dispose();
        pair?.Dispose();
        threads?.Dispose();
    }

    private void Start(BoosterPlan plan, ProcessGroup? group)
    {
        // A rank cannot be without rows, so each one fits a tiny table by itself.
        bool isShared = group is { WorldSize: > 1 } && plan.Training.Count >= group.WorldSize;
        if (isShared) isShared = AgreeToDivideRows(group!);
        ReadingGroup peers = SharedReading.Of(group);
        using InMemoryDataset? allTraining = CollectUnlessShared(plan.Training);
        using InMemoryDataset? allStopping = CollectUnlessShared(plan.Stopping);
        plan = plan with { Peers = peers, Threads = plan.Settings.Threads ?? get_num_threads() };
        if (allTraining is not null) plan = plan with { Training = new(allTraining) };
        if (allStopping is not null) plan = plan with { Stopping = new(allStopping) };

        bool isLoneWorker = !isShared && group is not null && plan.Settings.IsInvariant && plan.Training.Count > 1;
        nint bins = DeriveBins(plan);
        try
        {
            if (plan.Sites is null && !isLoneWorker) StartOne(plan, isShared ? new GroupPeers(group!) : null);
            else StartPair(plan);
            ReadRows(bins);
        }
        finally
        {
            if (plan.Bins is null) _ = LightGbm.FreeDataset(bins);
        }

        InMemoryDataset? CollectUnlessShared(TreeRows? rows) => isShared || rows?.Data.RowPartition is null ? null : rows.Collect(peers);
    }

    private static bool AgreeToDivideRows(ProcessGroup group)
    {
        Span<int> unable = [CanDivideRows ? 0 : 1];
        group.AllReduce(unable);
        if (unable[0] > 0 && group.Rank == 0)
        {
            NoticeLog.Raise(NoticeCode.UndividedRows,
                "every worker grows the trees from all rows, because LightGBM can divide the rows only among workers on Linux with "
                + "glibc's allocator");
        }

        return unable[0] == 0;
    }

    private void StartOne(BoosterPlan plan, GroupPeers? peers)
    {
        threads = new(plan.Threads);
        boosters = [new(plan with { Threads = threads.Count }, new(peers))];
    }

    private void StartPair(BoosterPlan plan)
    {
        if (!CanDivideRows) _ = RootMessage.Probe();
        pair = new(takesTurns: plan.Threads == 1);
        threads = new((plan.Threads + 1) / 2);
        BoosterPlan half = plan with { Threads = threads.Count };
        boosters = Array.ConvertAll(pair.Sides, side => new Booster(half, Connect(side)));

        TreeNetwork Connect(BoosterPair.Side side) =>
            plan.Sites is { } sites ? new(side, new(side, sites)) : new(side) { IsReplicated = !CanDivideRows };
    }

    // Before any network is started, or LightGBM would derive other bins on each rank.
    private static nint DeriveBins(BoosterPlan plan)
    {
        using var leased = new LightGbmThreads(plan.Threads);
        plan = plan with { Threads = leased.Count };
        nint bins = plan.Bins?.Get(plan) ?? TreeBins.Derive(plan);
        if (ReturnsSample(plan.Model.Features.Count, plan.Training.Count, plan.Settings))
        {
            // The sample's memory goes back to the system, to make room for the bins.
            HostMemory.ReturnGarbage();
            NativePages.TrimHeap();
        }

        return bins;
    }

    private void ReadRows(nint bins) => RunOnAll(booster =>
    {
        booster.Load(bins);
        return true;
    });

    // Returns the first booster's result.
    private T RunOnAll<T>(Func<Booster, T> work) => pair is null ? work(boosters[0]) : pair.Run(rank => work(boosters[rank]));
}
