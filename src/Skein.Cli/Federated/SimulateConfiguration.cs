using Skein.Workloads;

namespace Skein.Cli.Federated;

/// <summary>The options of a simulation as they are kept in <c>config.json</c>, in this order.</summary>
internal sealed record SimulateConfiguration(
    string Workload, string Model, string Strategy, string Partition, int Clients, double Fraction, int Rounds, int LocalEpochs,
    int BatchSize, double LearningRate, double Dropout, string Selection, double Speeds, double Availability, double LocalWork,
    double OverSelection, string? Compression, string? ModelCompression, long Seed, int Workers) : RunEnvironment
{
    // More fit on no screen.
    private const int MostClientsShown = 1000;

    public required Protection Protection { get; init; }

    /// <summary>Each client's number of samples per label; null for too many clients, and under differential privacy.</summary>
    public int[][]? ClientLabels { get; init; }

    public int? MaxClientWeight { get; init; }

    public static SimulateConfiguration Of(SimulateOptions asked, WorkloadData data, IReadOnlyList<IReadOnlyList<int>> clients) => new(
        asked.Data.Workload.Name, asked.Model, asked.Strategy, asked.Data.Partition, asked.Data.Clients, asked.Fraction,
        asked.Rounds, asked.Local.Epochs, asked.Local.BatchSize, asked.Local.LearningRate, asked.Dropout,
        asked.Conduct.Selection, asked.Conduct.Speeds, asked.Conduct.Availability, asked.Conduct.LocalWork, asked.Conduct.OverSelection,
        asked.Conduct.Compression?.ToString(), asked.Conduct.ModelCompression?.ToString(), asked.Data.Seed, asked.Workers)
    {
        Protection = asked.Protection,
        MaxClientWeight = asked.MaxClientWeight,
        ClientLabels = clients.Count <= MostClientsShown && asked.Protection.Scope is null ? ClientData.CountLabels(data, clients) : null,
    };
}
