using Skein.Federated;
using Skein.Federated.Ledger;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.Scoring;

namespace Skein.Jobs.Federated.Trees;

/// <summary>Follows the rounds of federated trees: keeps the best in a model, and writes the metrics and the ledger.</summary>
internal sealed class TreeResults(
    FederatedJob job, FederatedTask task, Func<nn.Module<Tensor, Tensor>> createModel, FederatedRun run, bool resumes = false)
    : IDisposable
{
    private static readonly TimeSpan ProgressInterval = TimeSpan.FromSeconds(2);

    private readonly RoundLedger ledger = new(Path.Combine(run.FullPath, RunFiles.Ledger));
    private readonly IFederatedLearner learner = task.Learner!;
    private readonly RoundClock clock = run.StartClock(resumes);
    private readonly List<FederatedRound> rounds = [];
    private readonly SortedSet<int> sites = [];
    private TimeSpan due = job is SimulationJob { Verbose: false } ? ProgressInterval : default;
    private long roundTrips;
    private Action<LearnerRound>? follow;
    private int? lastRefitRound;
    private int scoredRounds;

    public IReadOnlyList<FederatedRound> Rounds => rounds;

    /// <summary>The model that is scored.</summary>
    public nn.Module<Tensor, Tensor> Model { get; } = createModel();

    /// <summary>The latest round of <see cref="Model"/>.</summary>
    public LearnerRound? Last { get; private set; }

    /// <summary>The model of all rows; null before <see cref="BeginRefit"/>.</summary>
    public nn.Module<Tensor, Tensor>? Refitted { get; private set; }

    /// <summary>Lets further rounds grow <see cref="Refitted"/>, and returns their learner.</summary>
    public IFederatedLearner BeginRefit()
    {
        IFederatedLearner refit = TreeFederation.PlanRefit(learner, Last!);
        Refitted = createModel();
        follow = refit.Follow(Refitted);
        lastRefitRound = rounds.Count + refit.MaxRounds(stopsEarly: false);
        Messages.Inform("training again on all rows");
        return refit;
    }

    /// <param name="grown">The next round.</param>
    /// <param name="members">The sites that have grown it.</param>
    /// <param name="trips">The number of each site's messages.</param>
    /// <param name="bytesUp">The bytes that each site has sent.</param>
    /// <param name="bytesDown">The bytes that each site has received.</param>
    public void Add(LearnerRound grown, int[] members, long trips, long bytesUp, long bytesDown)
    {
        follow ??= learner.Follow(Model);
        follow(grown);
        sites.UnionWith(members);
        var round = new FederatedRound(
            rounds.Count + 1, sites.Count, members.Length, IsApplied: true, grown.Loss, grown.Rows, Steps: 1, members.Length * bytesDown,
            members.Length * bytesUp, Seconds: 0)
        { Members = [.. sites], Dropped = [.. sites.Except(members)], Minimum = members.Length };
        rounds.Add(round);
        roundTrips += trips;
        if (Refitted is null)
        {
            Last = grown;
            scoredRounds++;
        }

        ledger.Add(round.ForLedger(ParameterChecksum.Of(Refitted ?? Model), job.Privacy.SecureAggregation));
        run.Results.AddRound(round, evaluation: null, clock.FindEnd(rounds.Count), before: null, after: null, grown.StoppingLoss);
        if (clock.Elapsed < due) return;
        if (due > TimeSpan.Zero) due = clock.Elapsed + ProgressInterval;
        int max = lastRefitRound ?? learner.MaxRounds(grown.StoppingLoss is not null);
        Messages.Inform(
            $"round {round.Round}/{max}  {round.Arrived} of {round.Selected} clients"
            + $"  loss {grown.Loss:0.0000}" + (grown.StoppingLoss is { } loss ? $"  validation loss {loss:0.0000}" : ""));
    }

    /// <summary>Returns the summary without a score.</summary>
    public TrainSummary Summarize(bool isRefitted)
    {
        nn.Module<Tensor, Tensor> model = isRefitted ? Refitted! : Model;
        bool savesLastRound = isRefitted || (Last!.StoppingLoss is null && scoredRounds == rounds.Count);
        int? best = savesLastRound ? null : Last!.Best;
        (long values, IEnumerable<Notice> notes) = learner.Describe(model);
        foreach (Notice note in notes) NoticeLog.Raise(note);
        var untested = new EvaluationReport?[rounds.Count];
        RoundNotices.Saved(best, untested, learner.MaxRounds(stopsEarly: true));
        return FederatedSummary.Of(
            task.Name, task.Model, "federated", job.Seed, new LocalTraining(Epochs: 1, (int)rounds[^1].Samples, LearningRate: 1), model,
            rounds, untested, clock.Elapsed, run.FullPath) with
        {
            StepUnit = "boosting rounds",
            ParameterCount = values,
            TrainableParameters = null,
            AccuracyHistory = null,
            Clients = sites.Count,
            ClientsPerRound = rounds[^1].Arrived,
            BestRound = best,
            RoundTrips = roundTrips,
            Refitted = isRefitted,
        };
    }

    public void Dispose()
    {
        ledger.Dispose();
        Model.Dispose();
        Refitted?.Dispose();
    }
}
