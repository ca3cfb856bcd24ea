using Microsoft.Extensions.Logging;
using Skein.Collectives.Primitives;
using Skein.Federated;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Sites;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Sites;

namespace Skein.Jobs.Federated.Trees;

/// <summary>Grows and scores trees as one site of a federation. It owns none of its arguments.</summary>
internal sealed class TreeDevice(FederatedClientOptions options, FederatedTask task, DeviceData data)
{
    private readonly IFederatedLearner learner = task.Learner!;
    private readonly SiteScoring scoring = task.CreateScoring(data.Description)!;
    private int rounds;

    /// <summary>Takes part until the training has ended, and leaves the trees in the data's model.</summary>
    /// <exception cref="FederatedException">The training has ended before its first tree.</exception>
    public async Task<SiteOutcome> RunAsync(CancellationToken cancellationToken)
    {
        using var device = new DeviceClient(options with { ReceiveWindow = SiteClient.Window });
        string settings = task.Description + SchemaFederation.TextOf(data.Description).ReplaceLineEndings("\n");
        var history = TreeHistory.Read(await device.RunAsSiteAsync(settings, Work, cancellationToken));
        if (history.Rounds is []) throw new FederatedException("too few sites remained to grow a tree; the coordinator's log names them");
        history.Rounds.ForEach(learner.Follow(data.Model));

        var outcome = new SiteOutcome(device.Client!.Value, rounds, data.Description);
        if (history.Scored?.Calibration is { } total) outcome = outcome with { Description = scoring.DescribeFrom(total) };
        if (history.IsRefitted)
        {
            nn.Module refitted = task.CreateModel(data.Description, seed: 0);
            history.RefitRounds.ForEach(learner.Follow(refitted));
            return outcome with { Refitted = refitted };
        }

        if (history.Scored is null || data.All is not null)
        {
            NoticeLog.Raise(NoticeCode.AbsentSite,
                $"training ended early, after {history.Rounds.Count} rounds, because too few sites remained; the coordinator's result "
                + "names them");
        }

        return outcome;
    }

    private void Work(SiteClient site)
    {
        if (task.Privacy is not null) throw new FederatedException("the coordinator announces differential privacy, which trees lack");
        var history = TreeHistory.Read(site.Records);
        int? minimumGroups = task.CountsGroups ? scoring.MinimumGroups : null;
        if (history.Scored is null)
        {
            Grow(learner, new(data.Train, data.Validation, Sum) { Groups = data.Groups.Train }, history.Rounds);
            long[] calibration = scoring.SumCalibration(data.Model, data.Rows, Sum);
            long[] score = scoring.CountScore(data.Model, data.Rows, scoring.Calibrate(calibration));
            Sum(score);
            Store(new(null, calibration, score), isLast: data.All is null);
        }

        if (data.All is null) return;
        IFederatedLearner refit = TreeFederation.PlanRefit(learner, history.Rounds[^1]);
        Grow(refit, new(data.All, null, Sum) { Groups = data.Groups.All }, history.RefitRounds);
        Store(new(Round: null), isLast: true);

        void Grow(IFederatedLearner phase, LearnerSite own, List<LearnerRound> earlier)
        {
            foreach (LearnerRound round in phase.Fit(data.Model, own with { MinimumGroups = minimumGroups }, [.. earlier]))
            {
                Store(new(round), isLast: false);
                rounds++;
                int number = history.Rounds.Count + history.RefitRounds.Count;
                options.Logger.LogInformation("round {Round}: loss {Loss:0.0000} over all sites", number, round.Loss);
            }
        }

        void Sum(Memory<long> values) => site.SumAsync(values).Block();

        void Store(TreeRecord record, bool isLast)
        {
            site.StoreAsync(TreeFederation.Serialize(record), isLast).Block();
            history.Add(record);
        }
    }
}
