using Skein.Federated;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Scoring;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Publishing;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Trees;
using Skein.Jobs.Results;
using Skein.Training.Recording;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Federated.Sites;

/// <summary>Trains as one site, judges the shared model, and writes the run directory. It takes over the data's model.</summary>
internal sealed class DeviceRun(DeviceJob job, FederatedTask task, DeviceData data, RunClaim claim)
{
    private readonly PublishedFolder published = new(claim.FullPath);

    /// <summary>Shows a test the data with which each site of the current asynchronous flow begins to train.</summary>
    public static AsyncLocal<Action<DeviceData>?> Observer { get; } = new();

    public async Task<DeviceResult> RunAsync(CancellationToken cancellationToken)
    {
        Observer.Value?.Invoke(data);
        if (task.Learner is null) return await TrainNetworkAsync(cancellationToken);
        using IDisposable model = data.Model;
        SiteOutcome outcome = await new TreeDevice(job.Options, task, data).RunAsync(cancellationToken);
        using IDisposable? refitted = outcome.Refitted;
        return await ConcludeAsync(outcome, cancellationToken);
    }

    private async Task<DeviceResult> TrainNetworkAsync(CancellationToken cancellationToken)
    {
        // Whatever the coordinator asks later, a run that it has announced as private gets no exact sums.
        SiteScoring? scoring = task.Privacy is null ? task.CreateScoring(data.Description) : null;
        CompactScoring? compact = task.CreateCompactScoring(data.Description);
        FederatedClientOptions options = job.Options with { Subscriber = published };
        using var client = new FederatedClient(data.Model, task.Loss, data.Train, options, data.Samples)
        {
            TestData = data.Test,
            TestSamples = data.TestSamples,
            Groups = data.Groups.Train,
            ClipsInBatches = task.HasLossOfRows,
            Advanced = new RoundProgress().Advance,
            FinalMetrics = data.Calibration is { } heldOut
                ? model => task.Calibration!.Count(model, heldOut, data.Groups.Validation)
                : null,
            ValidationData = data.Validation,
            ValidationLoss = task.ValidationLoss,
            RefitData = data.All,
            CountHeldOut = scoring is null ? null : Count,
            CountCompactly = compact is null ? null : query => compact.Count(data.Model, data.Rows, query),
            ReportMissingPersonalModel = static warning => NoticeLog.Raise(NoticeCode.PersonalModels, warning),
        };
        int rounds = await client.RunAsync(cancellationToken);
        client.Model.eval();
        using nn.Module<Tensor, Tensor>? personal = client.HasPersonalModel ? CopyModel() : null;
        client.LoadSharedModel();
        ModelDescription description = Describe(client.Model) with
        {
            HasUntrainedHead = client.HasPersonalHead,
            PrivacyStatement = client.Statement,
        };
        var outcome = new SiteOutcome(client.Client!.Value, rounds, description)
        {
            Spending = client.Spending,
            Personal = personal is null ? null : new(task, client, data with { Model = personal, Description = Describe(personal) }),
        };
        if (data.All is null) return await ConcludeAsync(outcome, cancellationToken);

        using nn.Module refitted = CopyModel();
        client.RestoreScored();
        return await ConcludeAsync(outcome with { Refitted = refitted }, cancellationToken);

        ModelDescription Describe(nn.Module<Tensor, Tensor> model)
        {
            if (data.Calibration is { } rows)
            {
                return task.Calibration!.Apply(data.Description, [task.Calibration.Count(model, rows, null)], null);
            }

            if (scoring is null) return compact?.Describe(client.Settings) ?? data.Description;
            // The pooled calibration has seen a personal head, but never a second model.
            bool isPooled = model == client.Model || client.HasPersonalHead;
            return isPooled ? scoring.Describe(client.Settings) : scoring.DescribeFrom(scoring.SumCalibration(model, data.Rows));
        }

        long[] Count(HeldOutQuery query)
        {
            data.Model.eval();
            return query.Settings is { } settings
                ? scoring.FitScore(scoring.CountScore(data.Model, data.Rows, settings), query.Length)
                : scoring.CountCalibration(data.Model, data.Rows, query.WithTrainingRows);
        }
    }

    private nn.Module<Tensor, Tensor> CopyModel()
    {
        nn.Module<Tensor, Tensor> copy = task.CreateModel(data.Description, job.Seed);
        copy.load_state_dict(data.Model.state_dict());
        copy.eval();
        return copy;
    }

    private async Task<DeviceResult> ConcludeAsync(SiteOutcome outcome, CancellationToken cancellationToken)
    {
        // An earlier run's model stays until this one exists.
        using RunDirectory directory = claim.Begin();
        directory.Round = outcome.Rounds;
        string folder = Path.Combine(directory.FullPath, published.IsFinalWithheld ? PublishedFolder.WithheldName : ModelFolder.Name);
        var saved = outcome.Refitted ?? data.Model;
        DeviceData shared = data with { Description = outcome.Description };
        EarlierPersonalModel.Replace(directory.FullPath, SaveModels);
        published.RecordFinal();
        UncalibratedScores.Report(outcome.Description);
        if (published.IsFinalWithheld)
        {
            NoticeLog.Raise(NoticeCode.WithheldModel, $"the coordinator has not published its final model, so that is saved in {folder}");
        }

        RunResults.WriteConfiguration(directory.Writer, RunJson.ConfigurationOf(new
        {
            Workload = task.Name,
            task.Model,
            Coordinator = job.Options.Server,
            Site = job.Options.Name,
            job.Data,
            job.GroupColumn,
            job.TimeColumn,
            job.Ignore,
            PinsSchema = job.Schema is not null,
            job.Options.Policy,
        }));

        int samples = data.Samples?.Count ?? data.Train.Count;
        var result = new DeviceResult(
            outcome.Client, samples, outcome.Rounds, ParameterChecksum.Of(saved), Epsilon: null, directory.FullPath, folder);
        result = result.With(outcome.Spending, job.Options) with { PrivacyStatement = outcome.Description.PrivacyStatement };
        SiteHistory.AddModel(job.Options.StateDirectory, result.ParameterChecksum);
        result = result with { Sent = SentSummary.Read(job.Options.StateDirectory) };
        bool isJudged = job.Compare || !shared.Description.HasUntrainedHead;
        if (outcome.Personal is { } personal) result = await personal.JudgeAsync(result, job, shared, cancellationToken);
        else if (isJudged) result = await task.JudgeAsync(result, job, shared, cancellationToken);
        result = result with { Refitted = outcome.Refitted is not null, MayLeak = data.MayLeak, Notices = NoticeLog.All };
        RunResults.WriteSummary(directory.Writer, result);
        directory.Finish();
        return result;

        void SaveModels()
        {
            if (outcome.Personal is null)
            {
                ModelFolder.Write(folder, task.Learner?.RemoveUnusedValues(outcome.Description, saved) ?? outcome.Description, saved);
                PublishedResults.RemovePersonalModels(directory.FullPath);
            }
            else
            {
                outcome.Personal.Save(directory.FullPath, shared);
            }
        }
    }
}

/// <summary>The end of a site's rounds. The scored model is that of its <see cref="DeviceData"/>.</summary>
/// <param name="Client">The site's number.</param>
/// <param name="Rounds">The rounds that this process took part in.</param>
/// <param name="Description">The calibrated description.</param>
internal sealed record SiteOutcome(int Client, int Rounds, ModelDescription Description)
{
    /// <summary>The site's privacy account; null if that does not cover the training.</summary>
    public Spending? Spending { get; init; }

    /// <summary>Null if the site has no personal model.</summary>
    public PersonalOutcome? Personal { get; init; }

    /// <summary>The model of all rows, which the receiver disposes; null without one.</summary>
    public nn.Module? Refitted { get; init; }
}
