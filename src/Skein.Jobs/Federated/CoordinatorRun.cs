using System.Diagnostics;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using Skein.Federated.Statistics;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Starts the server of a validated coordinator job, follows its rounds, and writes its run directory.</summary>
internal sealed class CoordinatorRun(CoordinatorJob job, FederatedTask task) : IDisposable
{
    private WorkloadData? data;
    private ModelDescription? agreed;

    public async Task<FederatedServer> StartAsync(FederatedServerOptions options, CancellationToken cancellationToken)
    {
        // Edge devices have no tokenizer and need labels, and their traced loss cannot have a weight that depends on the batch.
        if (job.CreateTrainingPackage is not null && task.Custom?.Objective.Sum is null
            && task is not (SchemaTask { IsPretrained: true } or SchemaTask { IsDetector: true }))
        {
            options = options with { CreateTrainingPackage = CreateTrainingPackage };
        }

        if (task is SchemaTask own)
        {
            try
            {
                return await (task.Plan is { } plan
                    ? FederatedServer.StartWithStatisticsAsync(
                        new(plan, pooled => Prepare(own, pooled)), task.Loss, options, cancellationToken)
                    : FederatedServer.StartAsync(Prepare(own, null).Model, task.Loss, options, cancellationToken));
            }
            catch (ArgumentException error)
            {
                throw new UsageException(Messages.Describe(error));
            }
        }

        var workload = (WorkloadTask)task;
        data = await workload.LoadDataAsync(cancellationToken);
        options = options with { TestData = data.Test, SkipsTestDataForOwnData = true };
        return await FederatedServer.StartAsync(workload.CreateModel(job.Seed), task.Loss, options, cancellationToken);
    }

    public async Task<FederatedResult> CoordinateAsync(
        FederatedServer server, FederatedServerOptions options, RunDirectory directory, CancellationToken cancellationToken)
    {
        var clock = Stopwatch.StartNew();
        var rounds = new List<RoundRecord>();
        using var results = new PublishedResults(directory, configuration: null);
        await foreach (RoundRecord measured in server.RoundsAsync(cancellationToken))
        {
            // The workload's test data say nothing about a task that the devices bring.
            RoundRecord record = server.DevicesHaveOwnData ? measured with { Evaluation = null } : measured;
            rounds.Add(record);
            results.AddRound(record.Round, record.Evaluation, clock.Elapsed, record.ClientsBefore, after: null);
            Messages.Inform(
                $"round {record.Round.Round}/{job.Rounds}  {record.Round.Arrived} of {record.Round.Selected} clients"
                + (record.Round.IsApplied
                    ? record.Round.Loss is { } loss ? $"  loss {loss:0.0000}" : ""
                    : $", {record.Round.Minimum} are needed, so the model is unchanged")
                + FederatedSummary.Describe(record.Evaluation));
        }

        RoundPrivacy? privacy = rounds[^1].Round.Privacy;
        if (rounds.Count < job.Rounds)
        {
            NoticeLog.Raise(NoticeCode.BudgetSpent,
                $"epsilon {privacy!.Epsilon:0.####} is spent after {rounds.Count} rounds, and another would exceed the budget: the "
                + "training ends here");
        }

        server.Model.eval();
        ModelDescription description = agreed ?? ((WorkloadTask)task).Describe(data!, server.DevicesHaveOwnData, privacy is not null);
        if (task is SchemaTask { IsDetector: true })
        {
            description = FederatedThreshold.OfCoordinator(description, privacy is null ? server.ClientEvaluations.Values : []);
        }

        TrainSummary summary = FederatedSummary.Of(
            task.Name, task.Model, job.Strategy, job.Seed, options.Local, server.Model, [.. rounds.Select(static record => record.Round)],
            DeviceResults.EvaluationsOf(server, rounds), clock.Elapsed, directory.FullPath) with
        {
            // Under differential privacy, the number of clients that were sampled is not public.
            Clients = privacy is null
                ? Math.Max(options.Clients, rounds.SelectMany(static record => record.Round.Members).Distinct().Count())
                : options.Clients,
            Epsilon = privacy?.Epsilon,
            Delta = privacy?.Delta,
            NoiseMultiplier = privacy?.NoiseMultiplier,
            Task = description.Task,
            ModelDirectory = results.WriteModel(description, server.Model),
        };
        summary = await DeviceResults.AddAsync(summary, server, cancellationToken);
        if (task is WorkloadTask workload && !server.DevicesHaveOwnData)
        {
            using (no_grad()) summary = workload.AddMetrics(summary, server.Model, data!);
        }

        // An audit compares the ledger with the summary.
        byte[] ledger = await File.ReadAllBytesAsync(Path.Combine(server.Folder, RunFiles.Ledger), cancellationToken);
        DurableFile.Write(Path.Combine(directory.FullPath, RunFiles.Ledger), file => file.Write(ledger));
        return results.Finish(privacy, summary);
    }

    public void Dispose() => data?.Dispose();

    // Edge devices always bring their own data.
    private byte[] CreateTrainingPackage(string? preprocessing)
    {
        using nn.Module<Tensor, Tensor> model = task is SchemaTask own
            ? own.CreateModel(agreed!, job.Seed)
            : ((WorkloadTask)task).CreateModel(job.Seed);
        return job.CreateTrainingPackage!(
            model, task.Loss, agreed ?? ((WorkloadTask)task).Describe(data!, hasOwnData: true, isPrivate: false));
    }

    private (nn.Module<Tensor, Tensor> Model, string Preprocessing) Prepare(SchemaTask own, PooledStatistics? statistics)
    {
        agreed = own.Describe(statistics);
        return (own.CreateModel(agreed, job.Seed), SchemaTask.TextOf(agreed));
    }
}
