using Skein.Federated;
using Skein.Federated.Server;
using Skein.Federated.Server.Sites;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.Scoring;

namespace Skein.Jobs.Federated.Trees;

/// <summary>Follows the trees that a coordinator's sites grow. It owns none of its arguments.</summary>
internal sealed class TreeCoordination(CoordinatorJob job, FederatedTask task, ModelDescription agreed, FederatedServer server)
{
    /// <exception cref="FederatedException">Too few sites remained to grow the first tree.</exception>
    public async Task<FederatedResult> RunAsync(FederatedRun run, CancellationToken cancellationToken)
    {
        using var rounds = new TreeResults(job, task, () => task.CreateModel(agreed, job.Seed), run, server.HadRounds);
        var history = new TreeHistory();
        int[] members = [];
        await foreach (SiteRecord record in server.RecordsAsync(cancellationToken))
        {
            TreeRecord last = TreeFederation.Parse(record.Content);
            history.Add(last);
            members = record.Members;
            if (last.Score is not null && job.Refit) rounds.BeginRefit();
            if (last.Round is not { } round) continue;
            rounds.Add(round, members, record.RoundTrips, record.SumBytes + record.Content.Length, record.SumBytes);
        }

        (List<DeviceStatus> devices, int[] lost) = await server.ListSitesAsync(cancellationToken);
        string without = $"without {string.Join(", ", devices.Where(device => lost.Contains(device.Client)).Select(Label))}";
        if (members is []) throw new FederatedException($"no tree was grown, because too few sites remained {without}: see their logs");
        bool isComplete = job.Refit ? history.IsRefitted : history.Scored is not null;
        int[] stayed = isComplete ? members : [.. members.Except(lost)];
        TrainSummary summary = rounds.Summarize(history.IsRefitted) with
        {
            Clients = devices.Count,
            ClientIds = [.. devices.Select(static device => device.Client)],
            ClientNames = [.. devices.Select(static device => device.Name)],
            CountedRounds = SiteAttendance.Count(devices, rounds.Rounds),
            AbsentClients = [.. devices.Where(device => ReportAbsence(device, rounds.Rounds, stayed)).Select(static device => device.Name)],
        };
        ModelDescription description = agreed;
        if (history.Scored is { Calibration: { } calibration, Score: { } score })
        {
            SiteScoring scoring = task.CreateScoring(agreed)!;
            scoring.ReportFewGroups(calibration);
            description = scoring.DescribeFrom(calibration);
            summary = scoring.AddTo(summary, scoring.Calibrate(calibration), score) with { TestData = "devices" };
            if (summary.TestMetrics is null)
            {
                NoticeLog.Raise(NoticeCode.ScoreCaveat, $"metrics need held-out rows and at most {PooledScoring.MaxClasses} classes");
            }
        }

        if (!isComplete)
        {
            string loss = history.Scored is null ? "has no score" : "is not refitted";
            NoticeLog.Raise(NoticeCode.AbsentSite,
                $"training ended early and {loss}, because too few sites remained {without}: restart the server and the sites to "
                + "resume. To continue with fewer sites, set --min-clients to their number"
                + (job.Privacy.SecureAggregation ? ", which must be 3 or more" : ""));
        }

        var model = history.IsRefitted ? rounds.Refitted! : rounds.Model;
        description = task.Learner!.RemoveUnusedValues(description, model);
        FederatedResult result = await run.ConcludeAsync(new(summary, description, model) { Sites = summary.ClientNames });
        await server.AwaitSitesAsync([.. members.Except(lost)], cancellationToken);
        return result;
    }

    private static string Label(DeviceStatus device) => $"client {device.Client} ({device.Name})";

    // Returns whether the device has missed a round or the end.
    private bool ReportAbsence(DeviceStatus device, IReadOnlyList<FederatedRound> rounds, int[] stayed)
    {
        int present = rounds.Count(round => round.Members.Contains(device.Client) && !round.Dropped.Contains(device.Client));
        bool hasLeft = !stayed.Contains(device.Client);
        if (present == rounds.Count && !hasLeft) return false;
        bool isExposed = job.Privacy.SecureAggregation && present > 0 && present < rounds.Count;
        NoticeLog.Raise(NoticeCode.AbsentSite,
            $"{Label(device)} took part in {present} of {rounds.Count} rounds{(hasLeft ? ", and was absent at the end" : "")}"
            + (isExposed ? "; the sums with and without it differ by its own histograms" : ""));
        return true;
    }
}
