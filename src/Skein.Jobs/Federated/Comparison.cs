using System.Globalization;
using Skein.Federated;
using Skein.Jobs.Federated.Data;

namespace Skein.Jobs.Federated;

/// <summary>The baselines of a simulation: each client's accuracy if it had trained alone, and if all data had been pooled.</summary>
/// <param name="Local">The accuracy of each client's own model, after as many epochs on its own data.</param>
/// <param name="Pooled">Each client's accuracy with one model, after as many epochs on all data.</param>
internal sealed record Comparison(IReadOnlyList<double> Local, IReadOnlyList<double> Pooled)
{
    /// <summary>Trains both baselines. The labels must be classes.</summary>
    public static async Task<Comparison> TrainAsync(
        SimulationJob job, FederatedTask task, SimulationData data, LocalTraining local, CancellationToken cancellationToken)
    {
        IReadOnlyList<IReadOnlyList<int>> clients = data.Clients;
        // A sized recipe's steps are meant for a server's optimizer or for clipping, and the baselines have neither.
        if (job.Sized is not null)
        {
            local = task.LocalDefaults(task.DefaultOptimizer) with { Optimizer = task.DefaultOptimizer, Epochs = local.Epochs };
        }

        // Without a pull towards the global model, Ditto's personal models train alone.
        using FederatedSimulation alone = Simulate(clients, new Ditto(weight: 0));
        using FederatedSimulation together = Simulate([[.. Enumerable.Range(0, data.Samples.Train.Count)]], new FedAvg());
        for (int round = 0; round < job.Rounds; round++)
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
                    var model = data.CreateModel(job.Seed);
                    if (trained is not null) model.load_state_dict(trained.Model.state_dict());
                    return model;
                },
                task.Loss, data.Samples.Train, divided, allowsEmptyClients: true)
            {
                Strategy = strategy,
                Local = local,
                Seed = job.Seed,
                Workers = job.Workers,
            };

        async Task<IReadOnlyList<double>> MeasureAsync(FederatedSimulation simulation) =>
            (await simulation.MeasureClientsAsync(data.Samples.Test, data.TestClients, cancellationToken))!;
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
