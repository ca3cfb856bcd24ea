using System.Numerics.Tensors;
using Skein.Federated;
using Skein.Jobs.Federated.Data;
using Skein.Training.Data;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>Calibrates and scores a simulation's personal models as real sites do: each on its client's rows. It owns nothing.</summary>
/// <remarks>
/// With <c>fedper</c>, <c>--compare</c> measures the personal models, and the run's <c>test_metrics</c> pool their predictions. With
/// <c>--partition column:NAME</c>, a held-out row goes to the client that it names. Other held-out rows are divided like the training rows.
/// The test figures of single rounds, workloads, anomaly detectors and private runs are those of the initial head. With <c>fedper</c>, the
/// personal models share a pooled threshold; with <c>ditto</c>, each site's rows set its own.
/// </remarks>
internal sealed class PersonalScoring(SiteScoring scoring, SimulationData data, FederatedSimulation simulation, HeldOutOwners owners)
{
    /// <summary>Returns null if the clients have no personal models or no held-out rows of their own, or may not pool sums.</summary>
    public static PersonalScoring? Create(FederatedTask task, SimulationData data, FederatedSimulation simulation)
    {
        if (!simulation.HasPersonalModels || simulation.Privacy is not null || !task.PoolsScore) return null;
        if (task.CreateScoring(data.Describe(isPrivate: false)) is not { } scoring) return null;
        HeldOutOwners? named = data.TestClients is null ? null : new(data.ValidationClients, data.TestClients);

        // Without a head, the shared model can score no row, so each needs a client.
        HeldOutOwners? owners = simulation.Strategy.HasPersonalHead ? data.AssignHeldOutRows() : named;
        return owners is null ? null : new(scoring, data, simulation, owners);
    }

    /// <summary>Returns the summary with the pooled score of all personal models, and their common description.</summary>
    public (TrainSummary Summary, ModelDescription Description) Pool(TrainSummary summary)
    {
        long[] calibration = SumCalibration(withTrainingRows: false);
        if (scoring.NeedsTrainingRows(calibration)) calibration = SumCalibration(withTrainingRows: true);
        scoring.ReportFewGroups(calibration);
        double[] settings = scoring.Calibrate(calibration);
        long[] score = Sum(scoring.ScoreLength, (model, rows) => scoring.CountScore(model, rows, settings));
        return (scoring.AddTo(summary, settings, score), scoring.Describe(settings));
    }

    /// <summary>Returns the description of a client's model that only its own rows have calibrated.</summary>
    public ModelDescription Describe(int client) =>
        scoring.DescribeFrom(Count(client, (model, rows) => scoring.SumCalibration(model, rows)));

    private long[] SumCalibration(bool withTrainingRows) =>
        Sum(scoring.CalibrationLength, (model, rows) => scoring.CountCalibration(model, rows, withTrainingRows));

    private long[] Sum(int length, Func<nn.Module<Tensor, Tensor>, SiteRows, long[]> count)
    {
        var total = new long[length];
        for (int client = 0; client < data.Clients.Count; client++) TensorPrimitives.Add<long>(total, Count(client, count), total);
        return total;
    }

    private long[] Count(int client, Func<nn.Module<Tensor, Tensor>, SiteRows, long[]> count)
    {
        IReadOnlyList<int> trained = data.Clients[client];
        IReadOnlyList<int> validated = owners.Validation?[client] ?? [];
        IReadOnlyList<int> tested = owners.Test[client];
        using InMemoryDataset train = ClientComparisons.Subset(data.Samples.Train, trained)!;
        using InMemoryDataset? validation = ClientComparisons.Subset(data.Validation, validated);
        using InMemoryDataset? test = ClientComparisons.Subset(data.Samples.Test, tested);

        // A segmenter's blocks are those of whole volumes, and its pooled score uses none.
        bool hasRowBlocks = data.TestBlocks?.Length == data.Samples.Test.Count;
        var rows = new SiteRows(train, validation, test)
        {
            TestBlocks = hasRowBlocks ? Pick(data.TestBlocks, tested) : null,
            Groups = new(Pick(data.Groups.Train, trained), Pick(data.Groups.Validation, validated), Pick(data.Groups.Test, tested), null),
        };
        using nn.Module<Tensor, Tensor> model = simulation.CreateClientModel(client);
        model.eval();
        return count(model, rows);
    }

    private static T[]? Pick<T>(T[]? all, IReadOnlyList<int> rows) => all is null ? null : [.. rows.Select(row => all[row])];
}
