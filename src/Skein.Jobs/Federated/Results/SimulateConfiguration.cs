using Skein.Federated;
using Skein.Jobs.Federated.Data;

namespace Skein.Jobs.Federated.Results;

/// <summary>The options of a simulation as they are kept in <c>config.json</c>, in this order.</summary>
internal sealed record SimulateConfiguration(
    string Workload, string Model, string Strategy, string Partition, int Clients, double Fraction, int Rounds, int LocalEpochs,
    int BatchSize, double LearningRate, double Dropout, string Selection, double Speeds, double Availability, double LocalWork,
    double OverSelection, string? Compression, string? ModelCompression, long Seed, int Workers)
{
    // More fit on no screen.
    private const int MaxClientsShown = 1000;

    public required PrivacySettings Protection { get; init; }

    /// <summary>Each client's number of samples per label; null for too many clients, and under differential privacy.</summary>
    public int[][]? ClientLabels { get; init; }

    public int? MaxClientWeight { get; init; }

    public required string Optimizer { get; init; }

    public double? WeightDecay { get; init; }

    public double? MaxGradientNorm { get; init; }

    public LoraOptions? Lora { get; init; }

    public static SimulateConfiguration Of(SimulationJob job, FederatedTask task, LocalTraining local, SimulationData data) => new(
        task.Name, task.Model, job.Strategy, job.Partition, data.Clients.Count, job.Fraction, job.Rounds, local.Epochs, local.BatchSize,
        local.LearningRate, job.Dropout, job.Selection, job.Speeds, job.Availability, job.LocalWork, job.OverSelection,
        job.UpdateCodec?.ToString(), job.ModelCodec?.ToString(), job.Seed, job.Workers)
    {
        Protection = job.Privacy,
        MaxClientWeight = job.MaxClientWeight,
        Optimizer = local.Optimizer,
        WeightDecay = local.WeightDecay,
        MaxGradientNorm = local.MaxGradientNorm,
        Lora = task.Lora,
        ClientLabels = data.Clients.Count <= MaxClientsShown && job.Privacy.Scope is null
            ? ClientSplit.CountLabels(data.Samples, data.Clients)
            : null,
    };
}
