using Skein.Federated;
using Skein.Federated.Server;
using Skein.Federated.Server.Publishing;
using Skein.Jobs.Federated.Publishing;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.ScoreOnly;

namespace Skein.Jobs.Federated;

/// <summary>Scores and packs the models that the server publishes, and reports them.</summary>
internal sealed partial class CoordinatorRun
{
    private PublishingPlan PlanPublishing(LocalTraining local)
    {
        string subject = job.Schema is { HasTarget: true } schema
            ? string.Join('\n', schema.Target.Values.Order(StringComparer.Ordinal).Prepend(schema.Target.Name))
            : task.Name;
        return new(subject, candidate => Score(candidate, local), Pack);
    }

    private CandidateScore? Score(Candidate candidate, LocalTraining local)
    {
        if (candidate.HeldOut is not { } sums || !task.PoolsScore) return null;
        TrainSummary empty = FederatedSummary.Of(
            task.Name, task.Model, job.Strategy, job.Seed, local, candidate.Module, rounds: [], evaluations: [], TimeSpan.Zero,
            directory: "");
        TrainSummary scored = AddScore(empty, sums);
        if (scored.TestMetrics is not { } metrics) return null;

        // On rows of one class, a model that finds nothing has an accuracy that no later one could match.
        if (sums.State.Compact is { Classes: 2 } && !metrics.ContainsKey("auc")) return null;
        var intervals = scored.TestIntervals?.ToDictionary(static metric => metric.Key, static metric => metric.Value.ToArray());
        return new(new(metrics) { ["loss"] = scored.TestLoss }, intervals ?? []);
    }

    private byte[] Pack(Candidate candidate)
    {
        DirectoryInfo scratch = Directory.CreateTempSubdirectory("skein-published-");
        try
        {
            string folder = Path.Combine(scratch.FullName, ModelFolder.Name);
            ModelDescription description = Describe(candidate.HeldOut, candidate.HasOwnData, reports: []);
            ModelFolder.Write(folder, description with { PrivacyStatement = candidate.Statement }, candidate.Module);
            return ModelPackage.Pack(InitialModel.Open(folder));
        }
        finally
        {
            scratch.Delete(recursive: true);
        }
    }

    private static void FollowPublished(FederatedServer server, string run)
    {
        var folder = new PublishedFolder(run);
        server.OnWithheld = static objection => Messages.Inform($"the latest model is not published, because {objection}");
        server.OnPublished = (model, package) =>
        {
            RecordFailure.Tolerate(() => folder.Install(model, package));
            string score = string.Concat(model.Metrics.Select(static metric => $"  {metric.Key} {metric.Value:0.0000}"));
            Messages.Inform(
                $"published model {model.Number}, from round {model.Round} of training {model.Training}"
                + (score is "" ? ", without a score" : score));
        };
    }

    private static void ReportWithheld(FederatedServer server)
    {
        if (server.Objection is not { } objection) return;
        NoticeLog.Raise(NoticeCode.WithheldModel,
            $"the final model is not published, because {objection}. Devices keep the published model: to replace it anyway, restart "
            + "this server with --always-publish and without --new-run");
    }
}
