using Skein.Data.Prediction;
using Skein.Federated;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Results;

namespace Skein.Jobs.Federated.Sites;

/// <summary>Saves and scores a site's personal model beside the shared one. It sends nothing, and owns none of its arguments.</summary>
/// <param name="task">What the federation trains.</param>
/// <param name="client">The finished client.</param>
/// <param name="personal">The site's rows with the personal model and its calibrated description.</param>
internal sealed class PersonalOutcome(FederatedTask task, FederatedClient client, DeviceData personal)
{
    /// <summary>Makes the personal model the run's model.</summary>
    public void Save(string run, DeviceData shared)
    {
        ModelFolder.Write(Path.Combine(run, ModelFolder.Name), personal.Description, personal.Model);
        PublishedResults.RemovePersonalModels(run);
        ModelFolder.Write(Path.Combine(run, PublishedResults.SharedFolder), shared.Description, shared.Model);
        if (client.Statement is null && client.Spending is null) return;
        NoticeLog.Raise(NoticeCode.OutsideGuarantee,
            $"epsilon does not cover the personal model in {ModelFolder.Name}/: pass on only {PublishedResults.SharedFolder}/");
    }

    /// <summary>Adds both models' scores on the site's held-out rows, if it has any.</summary>
    public async Task<DeviceResult> JudgeAsync(DeviceResult result, DeviceJob job, DeviceData shared, CancellationToken cancellationToken)
    {
        result = result with { PersonalChecksum = ParameterChecksum.Of(personal.Model), HasPersonalHead = client.HasPersonalHead };
        SiteHistory.AddModel(job.Options.StateDirectory, result.PersonalChecksum);

        // An untrained head would fail the checks of the site's labels.
        result = await task.JudgeAsync(result, job, client.HasPersonalHead ? personal : shared, cancellationToken);
        if (result.Score is { } judged)
        {
            return client.HasPersonalHead ? result.WithPersonal(judged, Score(shared)) : result.WithPersonal(Score(personal), judged);
        }

        if (job.WasFinished || client.PersonalEvaluation is null) return result;
        return result.WithPersonal(ToScore(client.PersonalEvaluation), ToScore(client.SharedEvaluation!));
    }

    private TaskScore Score(DeviceData data) => task.CreateScoring(data.Description)!.Score(data.Model, data.Rows);

    private static TaskScore ToScore(EvaluationReport report)
    {
        Dictionary<string, double> metrics = new() { ["loss"] = report.Loss };
        if (report.Accuracy is { } accuracy) metrics["accuracy"] = accuracy;
        return new(report.Samples, metrics);
    }
}
