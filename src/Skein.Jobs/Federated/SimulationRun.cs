using System.Diagnostics;
using Skein.Federated;
using Skein.Federated.Devices.Privacy;
using Skein.Federated.Devices.Scoring;
using Skein.Federated.Ledger;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.Scoring;
using Skein.Training.Compression;

namespace Skein.Jobs.Federated;

/// <summary>Runs the rounds of a validated simulation. It owns none of its arguments.</summary>
internal sealed class SimulationRun(
    SimulationJob job, FederatedTask task, SimulationData data, FederatedSimulation simulation, FederatedRun run)
{
    private static readonly TimeSpan ProgressInterval = TimeSpan.FromSeconds(2);

    private readonly List<RoundPrivacy> spent = [];
    private BestRound best = new();
    private (double Loss, float[] Parameters)? kept;

    /// <param name="refit">The same simulation on all rows; null without <c>--refit</c>.</param>
    /// <param name="cancellationToken">Stops the rounds.</param>
    public async Task<FederatedResult> RunAsync(FederatedSimulation? refit, CancellationToken cancellationToken)
    {
        foreach (Notice warning in PrivacyWarnings.OfSimulation(job, simulation, data.Clients.Count)) NoticeLog.Raise(warning);
        TrainSummary trained = await TrainAsync(refit, cancellationToken);
        var personal = PersonalScoring.Create(task, data, simulation);
        if (simulation.Strategy.HasPersonalHead)
        {
            data.CreateModelWithHead = simulation.CreateClientModel;
            data.HeadScoring = personal;
            RoundNotices.UntrainedHead(scoresPersonalModels: personal is not null);
        }

        FederatedOutcome outcome = data.Score(trained, simulation.Model, simulation.Privacy?.Round);
        outcome = outcome with { HasPersonalModels = simulation.HasPersonalModels, HasPersonalHead = simulation.Strategy.HasPersonalHead };
        string[] exclusions = PrivacyExclusions.List(job, task, data.Clients.Count);
        outcome = outcome with { Statement = PrivacyStatements.Create(spent, simulation.SecureAggregation, exclusions) };
        Comparison? comparison = null;
        FederatedResult result = await run.ConcludeAsync(outcome with { Model = (refit ?? simulation).Model, AfterSaving = ExtendAsync });
        bool showsAccuracies = simulation.Privacy is null && (job.Schema is null || simulation.HasPersonalModels);
        if (comparison is null || !showsAccuracies) return result;
        return result with { Text = $"{result.Text}\n{comparison.ForPeople(data.Clients, trained.ClientAccuracies!)}" };

        async Task<TrainSummary> ExtendAsync(TrainSummary summary)
        {
            if (simulation.HasPersonalModels) WritePersonalModels(run.Results, outcome.Description, personal);
            if (!job.Compare) return summary;
            summary = await data.CompareAsync(summary, simulation.Model, cancellationToken);
            bool isPrivate = simulation.Privacy is not null;
            if (isPrivate) ClientComparisons.ReportPrivately(summary, outcome.Description);
            if (summary.ClientAccuracies is null) return summary;
            comparison = await Comparison.TrainAsync(job, task, data, simulation.Local, cancellationToken);
            if (isPrivate && job.Schema is null)
            {
                ClientComparisons.ReportPrivately("accuracy", maximizes: true, [.. comparison.Local.Zip(summary.ClientAccuracies)]);
            }

            return summary with { LocalAccuracies = comparison.Local, PooledAccuracies = comparison.Pooled };
        }
    }

    private void WritePersonalModels(PublishedResults results, ModelDescription description, PersonalScoring? scoring)
    {
        if (simulation.Privacy is not null)
        {
            NoticeLog.Raise(NoticeCode.PersonalModels,
                "the clients' personal models are not saved, because epsilon does not cover them; model/ has the shared one");
            return;
        }

        foreach (int client in simulation.MeasuredClients)
        {
            using nn.Module<Tensor, Tensor> model = simulation.CreateClientModel(client);
            ModelDescription own = simulation.Strategy.HasPersonalHead
                ? description with { HasUntrainedHead = !simulation.HasPersonalModel(client) }
                : scoring?.Describe(client) ?? description;
            results.WriteModel(own, model, client);
        }

        NoticeLog.Raise(NoticeCode.PersonalModels,
            $"model/ has only what clients share; their personal models are in {PublishedResults.ClientFolder}/CLIENT/model");
    }

    // The global model says little about personal ones, which would also have to return to that round.
    private async Task ValidateAsync(int round, CancellationToken cancellationToken)
    {
        if (!task.ChoosesRound || simulation.HasPersonalModels || simulation.Privacy is not null) return;
        if (data.Validation is not { Count: > 0 } rows) return;
        double loss = double.MinNumber(await simulation.ValidateAsync(rows, task.ValidationLoss, cancellationToken), double.MaxValue);
        best = best.After(round, !(loss >= kept?.Loss));
        if (best.Round == round) kept = (loss, simulation.Snapshot());
    }

    private async Task<TrainSummary> TrainAsync(FederatedSimulation? refit, CancellationToken cancellationToken)
    {
        var clock = Stopwatch.StartNew();
        TimeSpan training = default, due = ProgressInterval;
        var rounds = new List<FederatedRound>();
        var evaluations = new List<EvaluationReport?>();
        using var ledger = new RoundLedger(Path.Combine(run.FullPath, RunFiles.Ledger));
        while (rounds.Count < job.Rounds && !best.Stops(job.Rounds))
        {
            if (!simulation.IsWithinBudget)
            {
                NoticeLog.Raise(NoticeCode.BudgetSpent,
                    $"epsilon {simulation.Privacy!.Epsilon:0.####} per {simulation.Privacy.Round!.Unit} is spent after {rounds.Count} "
                    + $"rounds, and another would exceed {simulation.Privacy.Budget}: stopping");
                break;
            }

            TimeSpan start = clock.Elapsed;
            FederatedRound round = await simulation.RunRoundAsync(cancellationToken);
            // As with a coordinator, which has queries only with a schema.
            if (job.Schema is not null) await simulation.MeasureStatisticsAsync(round, cancellationToken);
            training += clock.Elapsed - start;
            if (round.IsApplied) await ValidateAsync(round.Round, cancellationToken);
            EvaluationReport? evaluation =
                data.HasPrivateTestRows ? null : await simulation.EvaluateAsync(data.Samples.Test, cancellationToken);
            ledger.Add(round.ForLedger(ParameterChecksum.Of(simulation.Model), simulation.SecureAggregation));
            rounds.Add(round);
            if (round.Privacy is not null) spent.Add(round.Privacy);
            evaluations.Add(evaluation);
            ClientEvaluation? served =
                await simulation.EvaluateClientsAsync(round.Members, data.Samples.Test, data.TestClients, cancellationToken);
            run.Results.AddRound(round, evaluation, clock.Elapsed, before: null, served);
            if (!round.IsApplied)
            {
                NoticeLog.Raise(NoticeCode.SkippedRound,
                    $"round {round.Round}: only {round.Arrived} of {round.Selected} updates arrived; model unchanged");
            }

            if (!job.Verbose && clock.Elapsed < due) continue;
            due = clock.Elapsed + ProgressInterval;
            Messages.Inform(
                $"round {round.Round}/{job.Rounds}  {round.Arrived} of {round.Selected} clients"
                + (round.Privacy is null ? $"  loss {round.Loss:0.0000}" : "")
                + FederatedSummary.Describe(evaluation));
        }

        if (kept is { } chosen) simulation.Restore(chosen.Parameters);
        int? saved = best.Chosen(rounds.Count);
        int keptRounds = saved ?? rounds.Count;
        if (refit is not null)
        {
            Messages.Inform("training again on all rows");
            TimeSpan start = clock.Elapsed;
            for (int done = 0; done < keptRounds; done++)
            {
                FederatedRound round = await refit.RunRoundAsync(cancellationToken) with { Round = rounds.Count + 1 };
                ledger.Add(round.ForLedger(ParameterChecksum.Of(refit.Model), refit.SecureAggregation));
                rounds.Add(round);
                run.Results.AddRound(round, evaluation: null, clock.Elapsed, before: null, after: null);
            }

            training += clock.Elapsed - start;
        }
        else if (task.PoolsScore)
        {
            if (simulation.Privacy is { ScoreNoise: null }) RoundNotices.Private(isSimulated: true);
            bool hasOtherLoss = task.ValidationLoss is not null;

            // Under clipping, a classifier's loss rises as it grows overconfident, even while it ranks better.
            bool isClipped = simulation.Privacy is not null && evaluations[^1]?.Accuracy is not null;
            bool lossRanksRounds = task.ChoosesRound && !simulation.Strategy.HasPersonalHead && !isClipped;
            if (lossRanksRounds) RoundNotices.Saved(saved, evaluations, job.Rounds, hasOtherLoss);
        }

        IReadOnlyList<double>? accuracies = await simulation.MeasureClientsAsync(data.Samples.Test, data.TestClients, cancellationToken);
        return FederatedSummary.Of(
            task.Name, task.Model, job.Strategy, job.Seed, simulation.Local, (refit ?? simulation).Model, rounds, evaluations, training,
            run.FullPath) with
        {
            BestRound = saved,
            Refitted = refit is not null,
            TestLoss = evaluations[keptRounds - 1]?.Loss ?? double.NaN,
            Workers = job.Workers,
            ComputeSeconds = training.TotalSeconds,
            Compression = $"{simulation.Compression ?? CompressionSpec.None}",
            VirtualSeconds = rounds[^1].Seconds,
            Clients = data.Clients.Count,
            ClientsPerRound = simulation.ClientsPerRound,
            ClientIds = accuracies is null ? null : simulation.MeasuredClients,
            ClientAccuracies = accuracies,
            WorstDecileAccuracy = accuracies is null ? null : ClientEvaluation.WorstDecileOf(accuracies),
        };
    }
}
