using System.Diagnostics;
using Skein.Collectives.Rendezvous;
using Skein.Federated;
using Skein.Federated.Devices.Client;
using Skein.Federated.Server;
using Skein.Jobs.Federated.Results;
using Skein.Preprocessing.Csv;

namespace Skein.Jobs.Federated.ScoreOnly;

/// <summary>Sends a model to a coordinator's sites, and reports its pooled score. It writes no model.</summary>
/// <remarks>
/// The model is a table's classifier, regressor or anomaly detector, or any image model. Workloads, fine-tuned transformers, and models
/// that read a <c>--window</c> or the time of week are refused. Without <c>--schema</c>, the model's columns are the schema. The model
/// keeps its preprocessing, and its threshold unless <c>--threshold</c> is passed. An anomaly detector's score is its
/// <c>false_alarm_rate</c>. The results in each party's run directory are replaced, but the models are not.
/// <para>
/// The coordinator waits up to <c>--round-time</c> for every enrolled site, or for <c>--clients</c> sites, and lists the others in
/// <c>absent_clients</c>. Edge devices cannot score. No ε covers the sums, so a site with <c>--max-epsilon</c> or another requirement of
/// noise does not answer.
/// </para>
/// </remarks>
internal sealed class ScoreCoordination(CoordinatorJob job, ScoreRequest request)
{
    /// <exception cref="FederatedException">The state cannot be used, or the sites have too few rows to score.</exception>
    public async Task<FederatedResult> RunAsync(FederatedServerOptions options, RunClaim claim, CancellationToken cancellationToken)
    {
        var task = SchemaFederation.Of(job);
        using var model = new ScoringModel(task, request.Model);
        byte[] package = ModelPackage.Pack(request.Model);
        task.ScoreOnly(CoordinatorConnection.HashOf(package));
        options = options with
        {
            Folder = claim.FullPath,
            Logger = LauncherEnvironment.CreateLogger(),
            Description = task.Description,
            CreateTrainingPackage = _ => package,
            ScoreLength = model.Length + ScoreAnswer.FurtherLength,
            AwaitsEnrolledSites = job.Clients is null,
        };
        await using FederatedServer server = await FederatedServer.StartScoringAsync(options, cancellationToken);
        using var run = FederatedRun.Begin(job, claim, new
        {
            model.Description.Architecture.Workload,
            model.Description.Architecture.Model,
            Training = server.Run + 1,
            options.Clients,
            job.MinimumClients,
            job.Rounds,
            job.InitFrom,
            job.GroupColumn,
            Protection = job.Privacy,
        });
        ReportStart(server);
        job.Started?.Invoke(server);

        var clock = Stopwatch.StartNew();
        (long[] total, int[] sites) = await server.CollectScoreAsync(cancellationToken);
        var answer = ScoreAnswer.Read(total);
        TrainSummary summary = model.AddTo(model.Summarize(job, sites.Length, clock.Elapsed, run.FullPath), answer.Sums);
        if (summary.TestMetrics is null)
        {
            throw new FederatedException(
                $"there is no score, because earlier runs have fitted all {answer.RowsLeftOut:N0} rows of the sites: they need newer "
                + "rows for a --new-run");
        }

        // The errors of a model and of its baseline would give a single patient's target away.
        if (answer.Groups < task.Schema.MinimumCount)
        {
            throw new FederatedException(
                $"the score is withheld, because the sites have scored fewer rows or groups ({answer.Groups}) than the schema's min_count "
                + $"of {task.Schema.MinimumCount}: they need further rows for a --new-run");
        }

        List<DeviceStatus> enrolled = await server.ListDevicesAsync(cancellationToken);
        string[] absent = [.. enrolled.Where(site => !site.IsRevoked && !sites.Contains(site.Client)).Select(static site => site.Name)];
        ReportCaveats(answer, sites.Length, absent);
        return run.Results.Finish(privacy: null, summary with
        {
            TestData = "devices",
            ClientIds = sites,
            ClientNames = await DeviceResults.FindNamesAsync(server, sites, cancellationToken),
            AbsentClients = absent,
        });
    }

    private static void ReportCaveats(ScoreAnswer answer, int sites, string[] absent)
    {
        if (answer.RowsLeftOut > 0)
        {
            NoticeLog.Raise(NoticeCode.HeldOutRows,
                $"the score leaves out {Plural.Count(answer.RowsLeftOut, "row")} that earlier runs have fitted or validated on");
        }

        if (answer.DoubtfulSites > 0)
        {
            NoticeLog.Raise(NoticeCode.AlreadyTrained,
                $"at {answer.DoubtfulSites} of {Plural.Count(sites, "site")}, the model may have been trained on scored rows, and the "
                + "score would then be too good: each such site has a warning with the reason");
        }

        if (absent is []) return;
        NoticeLog.Raise(NoticeCode.AbsentSite,
            $"the score leaves out {NameLookup.List(absent)}: a site may be absent or late, or refuse, and edge devices cannot score");
    }

    private void ReportStart(FederatedServer server)
    {
        foreach (Notice notice in request.Notices) NoticeLog.Raise(notice);
        NoticeLog.Raise(NoticeCode.ScoreCaveat, "the sites send exact sums over their rows, which no epsilon of any training covers");
        if (request.Model.Description.Architecture.Options?["stored_rows"] is { } rows)
        {
            NoticeLog.Raise(NoticeCode.ModelChoice,
                $"the model stores {rows} of its training rows, and every site receives them: --model gaussians trains one without");
        }

        if (server.WasFinished)
        {
            NoticeLog.Raise(NoticeCode.FinishedFederation,
                "the scoring in --state has already finished, so this is its earlier result: pass --new-run to score today's rows");
        }

        job.Announce(server);
        if (job.Clients is null && !server.WasFinished)
        {
            Messages.Inform($"the score waits up to {job.RoundTime.TotalSeconds:0} s for every enrolled site; --clients sets a number");
        }
    }
}
