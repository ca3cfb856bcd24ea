using Skein.Federated;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using Skein.Federated.Server.Grains;
using Skein.Jobs.Federated.Plan;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Trees;

namespace Skein.Jobs.Federated;

/// <summary>Starts the server of a validated coordinator job, and follows its rounds.</summary>
internal sealed partial class CoordinatorRun(CoordinatorJob job, FederatedTask task, InitialModel? initial) : IDisposable
{
    private WorkloadData? data;
    private ModelDescription? agreed;

    private SiteScoring Scoring => field ??= task.CreateScoring(agreed)!;

    private CompactScoring Compact => field ??= task.CreateCompactScoring(agreed!)!;

    public async Task<FederatedServer> StartAsync(FederatedServerOptions options, CancellationToken cancellationToken)
    {
        if (initial is not null) task.StartFrom(initial);
        options = options with { Description = task.Description, EarlierDescription = task.EarlierDescription };
        options = options with { HasGroupColumn = job.GroupColumn is not null, AdoptCountsGroups = AdoptCountsGroups };
        if (job.CreateTrainingPackage is not null && task.SuitsEdgeDevices) options = options with { CreateTrainingPackage = Package };
        if (job.Schema is { HasAnnotations: true }) options = options with { CreateTrainingPackage = RefusePackage };
        if (job.Schema is not null && job.Privacy.Scope is null)
        {
            options = options with
            {
                CreateScoring = () => new(Scoring.CalibrationLength, Scoring.Calibrate, Scoring.ScoreLength)
                {
                    // Personal models cannot return to an earlier round.
                    ChoosesRound = task.ChoosesRound && options.CreateStrategy().Personalization is null,
                    NeedsTrainingRows = Scoring.NeedsTrainingRows,
                    Compact = options.HasCompactScore ? Compact : null,
                },
            };
        }
        else if (options.HasCompactScore)
        {
            options = options with { CreateScoring = () => new(0, static _ => [], 0) { Compact = Compact } };
        }

        options = options with { Publishing = PlanPublishing(options.Local) };
        options = NewRunPrivacy.AddChecks(options, job, task);
        data = await task.LoadPublicAsync(cancellationToken);
        if (data is not null) options = options with { TestData = data.Test, SkipsTestDataForOwnData = true };
        try
        {
            return await (task.Plan is { } plan
                ? FederatedServer.StartWithStatisticsAsync(
                    new(plan, pooled => (Prepare(pooled), SchemaFederation.TextOf(agreed!))), task.Loss, options, cancellationToken)
                : FederatedServer.StartAsync(Prepare(null), task.Loss, options, cancellationToken));
        }
        catch (ArgumentException error)
        {
            throw new UsageException(Messages.Describe(error));
        }
    }

    public async Task<FederatedResult> CoordinateAsync(
        FederatedServer server, FederatedServerOptions options, FederatedRun run, CancellationToken cancellationToken)
    {
        await server.Prepared.WaitAsync(cancellationToken);
        if (task.Learner is not null) return await new TreeCoordination(job, task, agreed!, server).RunAsync(run, cancellationToken);

        if (job.PublishEvery is not null) FollowPublished(server, run.FullPath);
        RoundClock clock = run.StartClock(server.HadRounds);
        var rounds = new List<RoundRecord>();
        // Late devices must not hold the results back. Their reports are added afterwards.
        server.OnDeliveryDelayed = ConcludeEarlyAsync;
        await foreach (RoundRecord measured in server.RoundsAsync(cancellationToken))
        {
            // The workload's test data say nothing about a task that the devices bring.
            RoundRecord record = server.DevicesHaveOwnData ? measured with { Evaluation = null } : measured;
            rounds.Add(record);
            FederatedPlan.WarnOfSmallDevices(job, task, record.Round, options.Local);
            run.Results.AddRound(record.Round, record.Evaluation, clock.FindEnd(rounds.Count), record.ClientsBefore, after: null);
            ReportRound(record, server.LastRound);
        }

        return await ConcludeAsync(server, options, run, rounds, clock, cancellationToken);

        async Task ConcludeEarlyAsync()
        {
            try
            {
                await ConcludeAsync(server, options, run, rounds, clock, cancellationToken);
            }
            catch (JobFailedException)
            {
                // The late devices are served first. The model is then judged again, which fails the job.
            }
        }
    }

    public void Dispose() => data?.Dispose();

    public static void ReportRound(RoundRecord record, int lastRound) => Messages.Inform(
        $"round {record.Round.Round}/{lastRound}  {record.Round.Arrived} of {record.Round.Selected} clients"
        + (record.Round.IsApplied
            ? record.Round.Loss is { } loss ? $"  loss {loss:0.0000}" : ""
            : $", {record.Round.Minimum} are needed, so the model is unchanged")
        + (record.ValidationLoss is { } validation ? $"  validation loss {validation:G5}" : "")
        + FederatedSummary.Describe(record.Evaluation));

    public static void ReportSpentBudget(RoundPrivacy? privacy, int completed, int planned)
    {
        if (privacy is null || completed >= planned) return;
        NoticeLog.Raise(NoticeCode.BudgetSpent,
            $"epsilon {privacy.Epsilon:0.####} per {privacy.Unit} is spent after {completed} rounds, and another would exceed the "
            + "budget: the training ends here");
    }

    /// <summary>Copies the ledger into the run directory, where an audit compares it with the summary.</summary>
    public static async Task CopyLedgerAsync(FederatedServer server, FederatedRun run, CancellationToken cancellationToken)
    {
        byte[] ledger = await File.ReadAllBytesAsync(Path.Combine(server.Folder, RunFiles.Ledger), cancellationToken);
        DurableFile.Write(Path.Combine(run.FullPath, RunFiles.Ledger), file => file.Write(ledger), ownerOnly: true);
    }

    private async Task<FederatedResult> ConcludeAsync(
        FederatedServer server, FederatedServerOptions options, FederatedRun run, List<RoundRecord> rounds, RoundClock clock,
        CancellationToken cancellationToken)
    {
        RoundPrivacy? privacy = rounds[^1].Round.Privacy;
        ReportSpentBudget(privacy, rounds.Count, job.Rounds);
        server.Model.eval();
        HeldOutSums? heldOut = await server.ReadHeldOutAsync(cancellationToken);
        FederatedRound[] all = [.. rounds.Select(static record => record.Round)];
        RoundNotices.Failed(all, server.RepeatedRounds);
        ReportWithheld(server);
        if (job.Refit) rounds = rounds[..heldOut!.State.Rounds];
        int? best = heldOut?.State.Best.Chosen(rounds.Count);
        EvaluationReport?[] evaluations = DeviceResults.EvaluationsOf(server, rounds);
        // The devices' last report is about the saved model.
        if (best < rounds.Count) (evaluations[best.Value - 1], evaluations[^1]) = (evaluations[^1] ?? evaluations[best.Value - 1], null);
        ModelDescription description = Describe(heldOut, server.DevicesHaveOwnData, server.ClientEvaluations.Values);
        TrainSummary summary = FederatedSummary.Of(
            task.Name, task.Model, job.Strategy, job.Seed, options.Local, server.Model, all, evaluations, clock.Elapsed, run.FullPath) with
        {
            // Under differential privacy, the number of clients that were sampled is not public.
            Clients = privacy is null
                ? Math.Max(options.Clients, rounds.SelectMany(static record => record.Round.Members).Distinct().Count())
                : options.Clients,
            BestRound = best,
            Refitted = job.Refit,
            TestLoss = evaluations[(best ?? rounds.Count) - 1]?.Loss ?? double.NaN,
            TestAccuracy = evaluations[(best ?? rounds.Count) - 1]?.Accuracy,
        };
        QueryTraffic queries = await server.CountQueryTrafficAsync(cancellationToken);
        summary = summary with { BytesUp = summary.BytesUp + queries.Up, BytesDown = summary.BytesDown + queries.Down };
        if (task.PoolsScore)
        {
            summary = summary with { DecisionThreshold = description.ReadTarget().Threshold };
            if (heldOut is not null) summary = AddScore(summary, heldOut);
            if (privacy is null) ReportScore(summary, heldOut, rounds);
            else if (heldOut is not null) RoundNotices.NoisyScore(summary, description.ReadTarget());
            else RoundNotices.Private(isSimulated: false);
        }

        bool lossRanksRounds = job.Schema is null || task.ChoosesRound;
        if (server.DevicesHaveOwnData && lossRanksRounds && !job.Refit)
        {
            RoundNotices.Saved(best, evaluations, job.Rounds, hasOtherLoss: task.ValidationLoss is not null);
        }

        summary = await DeviceResults.AddAsync(summary, server, cancellationToken);
        summary = summary with { CountedRounds = await SiteAttendance.CountAsync(server, options, all, cancellationToken) };
        if (data is not null && !server.DevicesHaveOwnData)
        {
            using (no_grad()) summary = task.AddMetrics(summary, server.Model, data);
        }

        await CopyLedgerAsync(server, run, cancellationToken);
        FederatedStrategy strategy = options.CreateStrategy();
        if (strategy.HasPersonalHead) RoundNotices.UntrainedHead(scoresPersonalModels: server.DevicesHaveOwnData);
        var outcome = new FederatedOutcome(summary, description, server.Model)
        {
            Privacy = privacy,
            Statement = options.CreateStatement([.. all.Select(static round => round.Privacy).OfType<RoundPrivacy>()]),
            IsWithheld = job.PublishEvery is not null && server.Objection is not null,
            HasPersonalModels = strategy.Personalization is not null,
            HasPersonalHead = strategy.HasPersonalHead,
        };
        if (!server.DevicesHaveOwnData) outcome = outcome with { TestData = data?.Test };
        if (job.Schema is not null && privacy is null)
        {
            IEnumerable<int> members = rounds.SelectMany(static record => record.Round.Members).Distinct().Order();
            outcome = outcome with { Sites = await DeviceResults.FindNamesAsync(server, members, cancellationToken) };
        }

        return await run.ConcludeAsync(outcome);
    }

    private void AdoptCountsGroups(bool countsGroups)
    {
        task.CountsGroups = countsGroups;
        if (task.Plan is not { } plan) return;
        if (!countsGroups)
        {
            NoticeLog.Raise(NoticeCode.CountedRows,
                "an earlier release began this training, so its model may hold the extreme values of single rows, and min_count and "
                + "epsilon count rows and not groups: pass --new-run before you pass a model on");
        }
        else if (initial is not null && !SharedPreprocessing.Meets(initial.Description, plan.MinimumCount))
        {
            NoticeLog.Raise(NoticeCode.CountedRows,
                $"the model of --init-from does not record a min_count of {plan.MinimumCount} or more. The shared model drops its "
                + "extremes, quantiles and rare categories, but keeps its words, scales, knots, first and last dates and any trees, which "
                + "may be one patient's: unless its training data is public, remove --init-from");
        }
    }

    private ModelDescription Describe(HeldOutSums? heldOut, bool hasOwnData, IEnumerable<EvaluationReport> reports)
    {
        bool isPrivate = job.Privacy.Scope is not null;
        ModelDescription description = task.Describe(agreed, data, hasOwnData, isPrivate);
        if (task.Calibration is not { } calibration) return heldOut is null ? description : Scoring.Describe(heldOut.Settings);
        // Without secure aggregation, devices also report their counts as they leave.
        var reported = reports.Select(static report => report.Metrics);
        return heldOut is { Calibration: [_, ..] total }
            && total.Sum(static rows => (double)rows) >= reported.Sum(static one => one.Values.Sum())
            ? Scoring.DescribeFrom(total)
            : calibration.Apply(description, isPrivate ? [] : reported, Scoring.MinimumGroups);
    }

    private TrainSummary AddScore(TrainSummary summary, HeldOutSums heldOut) => heldOut.State.Compact is { } query
        ? Compact.AddTo(summary, heldOut.Settings, query, heldOut.Score, heldOut.State.Answered.Length)
        : Scoring.AddTo(summary, heldOut.State.Settings, heldOut.Score);

    private void ReportScore(TrainSummary summary, HeldOutSums? heldOut, List<RoundRecord> rounds)
    {
        if (heldOut?.State.Compact is { } query) Compact.ReportRareClasses(query, heldOut.Calibration);
        else if (heldOut is not null) Scoring.ReportFewGroups(heldOut.Calibration);
        int[] absent = [.. rounds.SelectMany(static record => record.Round.Members).Except(heldOut?.State.Answered ?? []).Order()];
        if (summary.TestMetrics is null)
        {
            NoticeLog.Raise(NoticeCode.ScoreCaveat, "the result has no held-out metrics, because "
                + (heldOut is null ? "an earlier version of Skein began this federation"
                    : Scoring.ScoreLength == 0 ? $"there are more than {PooledScoring.MaxClasses:N0} classes"
                    : "too few devices sent sums over held-out rows"));
        }
        else if (absent.Length > 0)
        {
            string clients = absent.Length > 10 ? $"{absent.Length} clients" : $"client {string.Join(", ", absent)}";
            NoticeLog.Raise(NoticeCode.ScoreCaveat,
                $"the held-out metrics leave out {clients}: absent devices and a minority of edge devices send no sums");
        }
    }

    private byte[] RefusePackage(string? preprocessing) =>
        throw new NotSupportedException($"its task is {task.Name}, so join with skein federated client");

    // Edge devices always bring their own data.
    private byte[] Package(string? preprocessing)
    {
        using nn.Module<Tensor, Tensor> model = task.CreateModel(agreed, job.Seed);
        return job.CreateTrainingPackage!(model, task.Loss, task.Describe(agreed, data, hasOwnData: true, isPrivate: false));
    }

    private nn.Module<Tensor, Tensor> Prepare(PooledStatistics? statistics)
    {
        agreed = task.Agree(statistics);
        nn.Module<Tensor, Tensor> model = task.CreateModel(agreed, job.Seed);
        return initial is null || task.Learner is not null ? model : Usage.OfData(() => initial.LoadInto(model));
    }
}
