using Skein.Data.Prediction;
using Skein.Jobs.Federated.Data;
using Skein.Training.Data;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>The <see cref="SiteComparison"/> of each client that a simulation makes of a user's own data.</summary>
internal static class ClientComparisons
{
    /// <summary>
    /// Adds each client's metrics with its own model, the shared one, and one of the pooled rows. A client whose held-out rows are not
    /// known gets its share of the validation rows, and is scored on all test rows.
    /// </summary>
    public static async Task<TrainSummary> AddAsync(
        TrainSummary summary, SchemaFederation task, SimulationData data, ModelDescription description, nn.Module<Tensor, Tensor> shared,
        CancellationToken cancellationToken)
    {
        TaskOptions options = task.Options with { Seed = summary.Seed };
        (nn.Module<Tensor, Tensor> Model, ModelDescription Description) trained =
            await SiteComparison.TrainAsync(task, description, data.Rows, options, cancellationToken);
        using nn.Module<Tensor, Tensor> pooled = trained.Model;
        List<IReadOnlyDictionary<string, double>> own = [], common = [], together = [];
        foreach ((int client, IReadOnlyList<int> samples) in data.Clients.Index())
        {
            if (samples.Count == 0)
            {
                Array.ForEach([own, common, together], static metrics => metrics.Add(new Dictionary<string, double>()));
                continue;
            }

            int heldOut = data.Validation?.Count ?? 0, share = (int)((long)heldOut * samples.Count / data.Samples.Train.Count);
            using InMemoryDataset train = Subset(data.Samples.Train, samples)!;
            using InMemoryDataset? test = Subset(data.Samples.Test, data.TestClients?[client]);
            using InMemoryDataset? validation = Subset(data.Validation, data.ValidationClients?[client]
                ?? [.. Enumerable.Range(0, share).Select(row => (int)((client + ((long)row * heldOut / share)) % heldOut))]);
            var rows = new SiteRows(train, validation, test ?? data.Samples.Test);
            if (task.Privacy is not null && data.Groups.Train is { } groups)
            {
                rows = rows with { Groups = RowGroups.None with { Train = [.. samples.Select(row => groups[row])] } };
            }

            using nn.Module<Tensor, Tensor>? personal = data.CreateModelWithHead?.Invoke(client);
            personal?.eval();
            SiteComparison comparison =
                await SiteComparison.RunAsync(task, description, personal ?? shared, rows, options, cancellationToken);
            own.Add(comparison.Own.Metrics);
            common.Add(comparison.Shared.Metrics);
            together.Add(task.Score(trained.Description, pooled, rows).Metrics);
        }

        return summary with { OwnMetrics = own, SharedMetrics = common, PooledMetrics = together };
    }

    /// <summary>Tells the person who runs a private simulation the result of <see cref="AddAsync"/>, if it has one.</summary>
    public static void ReportPrivately(TrainSummary summary, ModelDescription description)
    {
        if (summary is not { OwnMetrics: { } own, SharedMetrics: { } shared }) return;
        IReadOnlyList<TaskMetric> ofTask = TaskRegistry.Of(description).Traits.Metrics;
        TaskMetric[] preferred = [new("auc", Maximizes: true), new("rmse", Maximizes: false), .. ofTask];
        foreach ((string metric, bool maximizes) in preferred)
        {
            (double, double)[] clients =
            [
                .. from client in own.Zip(shared)
                   where client.First.ContainsKey(metric) && client.Second.ContainsKey(metric)
                   select (client.First[metric], client.Second[metric]),
            ];
            if (clients is []) continue;
            ReportPrivately(metric, maximizes, clients);
            return;
        }
    }

    /// <summary>Says how many clients do better alone, in a notice that a private run does not publish.</summary>
    public static void ReportPrivately(string metric, bool maximizes, (double Alone, double Federated)[] clients)
    {
        int better = clients.Count(client => maximizes ? client.Alone > client.Federated : client.Alone < client.Federated);
        NoticeLog.Raise(NoticeCode.ScoreCaveat,
            $"a client's own model, without privacy, has the better {metric} at {better} of {Plural.Count(clients.Length, "client")}: "
            + $"on average {MetricTable.Text(clients.Average(static client => client.Alone))}, against the shared model's "
            + $"{MetricTable.Text(clients.Average(static client => client.Federated))}. Epsilon covers neither this line nor the "
            + $"clients' figures in {RunFiles.OutsideGuarantee}: do not publish them");
    }

    /// <summary>Returns a client's rows, which the caller disposes; null if it has none.</summary>
    public static InMemoryDataset? Subset(InMemoryDataset? all, IReadOnlyList<int>? rows) =>
        rows is { Count: > 0 } ? all?.Subset([.. rows.Select(static row => (long)row)]) : null;
}
