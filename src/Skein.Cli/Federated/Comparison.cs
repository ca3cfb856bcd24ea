using System.Globalization;
using Skein.Federated;
using Skein.Workloads;

namespace Skein.Cli.Federated;

/// <summary>
/// The gain of clients that train together: the accuracy for each, had it trained alone, and had all given their data away.
/// </summary>
/// <param name="Local">Of its own model, by as many passes over its own data.</param>
/// <param name="Pooled">Of one model, by as many passes over the data of all.</param>
internal sealed record Comparison(IReadOnlyList<double> Local, IReadOnlyList<double> Pooled)
{
    /// <exception cref="UsageException">Labels are no classes.</exception>
    public static async Task<Comparison> TrainAsync(
        SimulateOptions asked, WorkloadData data, IReadOnlyList<IReadOnlyList<int>> clients, CancellationToken cancellationToken)
    {
        Workload workload = asked.Data.Workload;
        // Clients that nothing holds near the global model learn alone.
        using FederatedSimulation alone = Simulate(clients, new Ditto(weight: 0));
        using FederatedSimulation together = Simulate([[.. Enumerable.Range(0, data.Train.Count)]], new FedAvg());
        for (int round = 0; round < asked.Rounds; round++)
        {
            await alone.RunRoundAsync(cancellationToken);
            await together.RunRoundAsync(cancellationToken);
        }

        using FederatedSimulation served = Simulate(clients, new FedAvg(), together);
        return new Comparison(await MeasureAsync(alone), await MeasureAsync(served));

        FederatedSimulation Simulate(
            IReadOnlyList<IReadOnlyList<int>> divided, FederatedStrategy strategy, FederatedSimulation? trained = null) =>
            new(
                () =>
                {
                    var model = workload.CreateModel(asked.Model, asked.Data.Seed);
                    if (trained is not null) model.load_state_dict(trained.Model.state_dict());
                    return model;
                },
                workload.Loss, data.Train, divided)
            {
                Strategy = strategy,
                Local = asked.Local,
                Seed = asked.Data.Seed,
                Workers = asked.Workers,
            };

        async Task<IReadOnlyList<double>> MeasureAsync(FederatedSimulation simulation) =>
            await simulation.MeasureClientsAsync(data.Test, asked.Data.DivideTest(data), cancellationToken)
            ?? throw new UsageException($"the labels of {workload.Name} are not classes, and --compare needs accuracies");
    }

    /// <summary>Returns a table with a line for each client.</summary>
    public string ForPeople(IReadOnlyList<IReadOnlyList<int>> clients, IReadOnlyList<double> federated) => string.Join('\n', (string[])
    [
        "client  samples  alone   federated  pooled",
        .. federated.Select((accuracy, client) => string.Create(
            CultureInfo.InvariantCulture,
            $"{client,6}  {clients[client].Count,7}  {Local[client]:0.0000}  {accuracy:0.0000}     {Pooled[client]:0.0000}")),
    ]);
}
