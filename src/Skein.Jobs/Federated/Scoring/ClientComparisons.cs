using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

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

    /// <summary>Returns a client's rows, which the caller disposes; null if it has none.</summary>
    public static InMemoryDataset? Subset(InMemoryDataset? all, IReadOnlyList<int>? rows) =>
        rows is { Count: > 0 } ? all?.Subset([.. rows.Select(static row => (long)row)]) : null;
}
