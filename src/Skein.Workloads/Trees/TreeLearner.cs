using System.Text.Json;
using Skein.Collectives;
using Skein.Collectives.Memory;
using Skein.Data;
using Skein.Training.Data;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Trees;

/// <summary>
/// Fits gradient-boosted trees with LightGBM (Ke et al. 2017), one round in each step, and stops early. The model holds the rounds up to
/// the best one so far.
/// </summary>
/// <remarks>
/// LightGBM's serial and data-parallel learners choose different splits now and then, above all of categories. So that the trees do not
/// depend on the number of workers, a lone worker runs the data-parallel learner too, as two ranks that divide its threads.
/// </remarks>
internal sealed class TreeLearner : ILearner
{
    // Sums over ranks differ in their last digits, which must not decide whether a round is better.
    private const double Tolerance = 1e-9;
    private const int LargeTableValues = 1 << 26;

    // One rank waits while the other talks to a federation, which has its own timeouts.
    private static readonly TimeSpan SiteTimeout = TimeSpan.FromDays(20);

    private readonly TreeModel model;
    private readonly TreeSettings settings;
    private readonly List<Tree> trees;
    private readonly Booster[] boosters = [];
    private readonly ProcessGroup[] pair = [];
    private readonly SemaphoreSlim? turn;
    private readonly SiteSums? sites;
    private readonly int mostRounds;
    private TreeText header;
    private Progress progress;

    /// <summary>Reads this rank's share of the rows. All ranks call it.</summary>
    /// <param name="model">The model to fit. Any trees that it has are kept.</param>
    /// <param name="training">The rows to fit.</param>
    /// <param name="stopping">Other rows, whose loss stops the training; null runs all rounds.</param>
    /// <param name="settings">The options.</param>
    /// <param name="group">The workers; null runs LightGBM's serial learner in this process.</param>
    /// <param name="saved">The result of <see cref="Save()"/> to resume from, or null.</param>
    /// <param name="sites">In place of a group, the federation of which the rows are one site's.</param>
    /// <exception cref="InvalidDataException">The trees so far have other features or another objective.</exception>
    public TreeLearner(
        TreeModel model, TreeRows training, TreeRows? stopping, TreeSettings settings, ProcessGroup? group, byte[]? saved,
        SiteSums? sites = null)
    {
        LightGbm.Load();
        (this.model, this.settings, this.sites, stopping) = (model, settings, sites, settings.Patience > 0 ? stopping : null);
        mostRounds = settings.MostRounds(stopping is not null);
        progress = new(model.Rounds, model.Rounds, null, false);
        if (saved is not null) Restore(saved);
        trees = [.. model.Content.Trees];
        header = model.Content with
        {
            Objective = settings.ObjectiveOf(model.Target),
            Parameters = [.. settings.Parameters(model, training.PooledCount).Select(static one => $"[{one.Key}: {one.Value}]")],
        };
        if (trees.Count > 0 && header.Objective != model.Content.Objective)
        {
            throw new InvalidDataException(
                $"the trees so far have another objective: pass --tree-option objective={model.Content.Objective} to continue them");
        }

        // A rank cannot be without rows, so each one fits a tiny table by itself.
        bool isShared = group is { WorldSize: > 1 } && training.Count >= group.WorldSize;
        ReadingGroup peers = SharedReading.Of(group);
        using InMemoryDataset? allTraining = CollectIfTiny(training), allStopping = CollectIfTiny(stopping);
        (training, stopping) = (allTraining is null ? training : new(allTraining), allStopping is null ? stopping : new(allStopping));
        int threads = settings.Threads ?? get_num_threads();
        try
        {
            if (sites is not null || (!isShared && group is not null && settings.IsInvariant && training.Count > 1))
            {
                pair = ProcessGroup.CreateInProcessAsync(2, sites is null ? null : new() { Timeout = SiteTimeout }).Block();
                (turn, threads) = (threads == 1 ? new(1) : null, (threads + 1) / 2);
            }

            var plan = new BoosterPlan(model, training, stopping, settings, threads) { Peers = peers, Sites = sites };
            IEnumerable<ProcessGroup?> ranks = pair.Length > 0 ? [.. pair] : [isShared ? group : null];
            boosters = [.. ranks.Select(rank => new Booster(plan, new(rank, turn, sites)))];
            if (!IsFinished) Load(plan);
        }
        catch
        {
            Dispose();
            throw;
        }

        Publish();

        InMemoryDataset? CollectIfTiny(TreeRows? rows) => isShared || rows?.Data.Division is null ? null : rows.Collect(peers);
    }

    public bool IsFinished => progress.IsExhausted || Rounds - progress.Inherited >= mostRounds
        || (progress.BestLoss is not null && settings.Patience > 0 && Rounds - progress.Best >= settings.Patience);

    public long? PlannedSteps => mostRounds;

    public long? KeptSteps => progress.Best - progress.Inherited;

    public double? ValidationLoss { get; private set; }

    /// <summary>The state of early stopping, and all trees so far. It is valid until the next step.</summary>
    public (Progress Progress, TreeText Text) Current => (progress, header with { Trees = trees });

    private int Rounds => trees.Count / model.Scores;

    public double Step()
    {
        BoostingRound round = OnAll(static booster => booster.Grow());
        if (!double.IsFinite(round.Loss)) throw new InvalidOperationException("the trees' loss is NaN or infinite: check the target");
        ValidationLoss = round.StoppingLoss;
        progress = progress with { IsExhausted = round.Text?.Trees.All(static tree => tree.Splits.Count == 0) != false };
        if (round.Text is not { } text) return round.Loss;
        trees.AddRange(text.Trees);
        header = header with { FeatureInfos = text.FeatureInfos };
        if (round.StoppingError >= progress.BestLoss - settings.LeastImprovement - (Tolerance * Math.Abs(progress.BestLoss ?? 0)))
        {
            return round.Loss;
        }

        progress = progress with { Best = Rounds, BestLoss = round.StoppingError };
        Publish();
        return round.Loss;
    }

    /// <summary>Gives the model the rounds after the best one too.</summary>
    public void KeepAll()
    {
        progress = progress with { Best = Rounds };
        Publish();
    }

    public byte[] Save() => Save(progress, Current.Text, model);

    public static byte[] Save(Progress progress, TreeText all, TreeModel model) =>
        JsonSerializer.SerializeToUtf8Bytes(new State(progress, all.Format(model.Features, model.Scores)));

    public void Dispose()
    {
        foreach (Booster booster in boosters) booster.Dispose();
        Task.WhenAll(pair.Select(static rank => rank.DisposeAsync().AsTask())).Block();
        turn?.Dispose();
    }

    private void Load(BoosterPlan plan)
    {
        // Before any network is started, or LightGBM would derive other bins on each rank.
        nint bins = TreeBins.Derive(plan with { Threads = settings.Threads ?? get_num_threads() });
        if ((long)plan.Training.Count * model.Features.Count > LargeTableValues)
        {
            // The sample's memory goes back to the system, to make room for the bins.
            GC.Collect(GC.MaxGeneration, GCCollectionMode.Aggressive, blocking: true, compacting: true);
            NativePages.TrimHeap();
        }

        try
        {
            OnAll(booster =>
            {
                booster.Load(bins);
                return true;
            });
        }
        finally
        {
            _ = LightGbm.FreeDataset(bins);
        }
    }

    private void Restore(byte[] saved)
    {
        State state = JsonSerializer.Deserialize<State>(saved)!;
        progress = state.Progress;
        model.Read(state.Trees, "the checkpoint");
    }

    private void Publish() => model.Content = header with { Trees = trees[..(progress.Best * model.Scores)] };

    // Runs the ranks of this process at the same time, and returns the first one's result.
    private T OnAll<T>(Func<Booster, T> work)
    {
        if (pair.Length == 0) return work(boosters[0]);
        Task<T> second =
            Task.Factory.StartNew(() => Run(1), CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
        try
        {
            T result = Run(0);
            second.Block();
            return result;
        }
        catch (SkeinException) when (sites?.HasFailed != true)
        {
            // The other rank has the cause.
            second.Block();
            throw;
        }
        finally
        {
            Task.WhenAny(second).Block();
        }

        T Run(int rank)
        {
            try
            {
                return work(boosters[rank]);
            }
            catch
            {
                pair[rank].DisposeAsync().AsTask().Block();
                throw;
            }
        }
    }

    /// <param name="Inherited">The number of rounds that the model had before this run.</param>
    /// <param name="Best">The number of rounds to keep.</param>
    /// <param name="BestLoss">The <see cref="BoostingRound.StoppingError"/> after them.</param>
    /// <param name="IsExhausted">Whether the last round found no split.</param>
    internal sealed record Progress(int Inherited, int Best, double? BestLoss, bool IsExhausted);

    private sealed record State(Progress Progress, string Trees);
}
