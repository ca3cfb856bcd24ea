using Skein.Federated;
using Skein.Federated.Server;

namespace Skein.Jobs.Federated.Results;

/// <summary>Puts the devices' own measurements into a coordinator's result.</summary>
internal static class DeviceResults
{
    /// <summary>Returns the evaluation of the model after each round; an entry is null if nothing measured the devices' task.</summary>
    public static EvaluationReport?[] EvaluationsOf(FederatedServer server, IReadOnlyList<RoundRecord> rounds)
    {
        if (!server.DevicesHaveOwnData) return [.. rounds.Select(static round => round.Evaluation)];
        // Exact measurements on private data are not covered by epsilon.
        if (rounds[^1].Round.Privacy is not null) return new EvaluationReport?[rounds.Count];

        // Devices measure a model when they receive it, which is one round later.
        return
        [
            .. rounds.Skip(1).Select(static round => round.ClientsBefore).Append(ClientEvaluation.Of([.. server.ClientEvaluations.Values]))
                .Select(static pooled => pooled is { Loss: { } loss } ? new EvaluationReport(loss, pooled.Accuracy, 0) : null),
        ];
    }

    /// <summary>Adds each device's figures for the final model, with its number and name, and the source of the test figures.</summary>
    public static async Task<TrainSummary> AddAsync(TrainSummary summary, FederatedServer server, CancellationToken cancellationToken)
    {
        summary = summary with { TestData = double.IsNaN(summary.TestLoss) ? null : server.DevicesHaveOwnData ? "devices" : "workload" };
        int[] clients = [.. server.ClientEvaluations.Keys.Order()];
        EvaluationReport[] reports = [.. clients.Select(client => server.ClientEvaluations[client])];
        if (ClientEvaluation.Of(reports) is not { } pooled) return summary;
        return summary with
        {
            ClientIds = clients,
            ClientNames = await FindNamesAsync(server, clients, cancellationToken),
            ClientLosses = [.. reports.Select(static report => report.Loss)],
            ClientAccuracies = pooled.Accuracy is null ? null : [.. reports.Select(static report => report.Accuracy!.Value)],
            WorstDecileAccuracy = pooled.WorstDecile,
        };
    }

    public static async Task<string[]> FindNamesAsync(FederatedServer server, IEnumerable<int> clients, CancellationToken cancellationToken)
    {
        DeviceStatus?[] devices = await Task.WhenAll(clients.Select(client => server.FindDeviceAsync(client, cancellationToken)));
        return Array.ConvertAll(devices, static device => device?.Name ?? "");
    }
}
