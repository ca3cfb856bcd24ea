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
        if (job.CreateTrainingPackage is not null && task.SuitsEdgeDevices) options = options with { CreateTrainingPackage = Package };
        data = await task.LoadPublicAsync(cancellationToken);
        if (data is not null) options = options with { TestData = data.Test, SkipsTestDataForOwnData = true };
        try
        {
            return await (task.Plan is { } plan
                ? FederatedServer.StartWithStatisticsAsync(
                    new(plan, pooled => (Prepare(pooled), SchemaTask.TextOf(agreed!))), task.Loss, options, cancellationToken)
                : FederatedServer.StartAsync(Prepare(null), task.Loss, options, cancellationToken));
        }
        catch (ArgumentException error)
        {
            throw new UsageException(Messages.Describe(error));
        }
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
        ModelDescription description = task.Describe(agreed, data, server.DevicesHaveOwnData, privacy is not null);
        if (task.Calibration is { } calibration)
        {
            var sums = server.ClientEvaluations.Values.Select(static report => report.Metrics);
            description = calibration.Apply(description, privacy is null ? sums : [], false);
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
        if (data is not null && !server.DevicesHaveOwnData)
        {
            using (no_grad()) summary = task.AddMetrics(summary, server.Model, data);
        }

        // An audit compares the ledger with the summary.
        byte[] ledger = await File.ReadAllBytesAsync(Path.Combine(server.Folder, RunFiles.Ledger), cancellationToken);
        DurableFile.Write(Path.Combine(directory.FullPath, RunFiles.Ledger), file => file.Write(ledger));
        return results.Finish(privacy, summary);
    }

    public void Dispose() => data?.Dispose();

    // Edge devices always bring their own data.
    private byte[] Package(string? preprocessing)
    {
        using nn.Module<Tensor, Tensor> model = task.CreateModel(agreed, job.Seed);
        return job.CreateTrainingPackage!(model, task.Loss, task.Describe(agreed, data, hasOwnData: true, isPrivate: false));
    }

    private nn.Module<Tensor, Tensor> Prepare(PooledStatistics? statistics) => task.CreateModel(agreed = task.Agree(statistics), job.Seed);
}
