using Skein.Training.Data;
using Skein.Workloads.Recovery;

namespace Skein.Jobs.Workers;

/// <summary>
/// Lets a trainer evaluate divided splits under pipeline or tensor parallelism. The ranks of one replica compute the same samples, so they
/// fetch them from their owners. Under any other strategy, a rank evaluates the samples that it owns.
/// </summary>
internal sealed class HeldOutLinks : IDisposable
{
    private readonly Dictionary<Dataset<(Tensor Features, Tensor Labels)>, SampleLinks> links = [];

    public HeldOutLinks(Worker worker)
    {
        int workers = worker.Options.WorldSize;
        if (worker.Options.Strategy.DataWorkers(workers) == workers) return;
        TrainingData splits = worker.Splits;
        foreach (var split in new[] { splits.Test, splits.Validation?.Data, splits.UnseenTest }.Distinct())
        {
            if (split?.RowPartition is not null) links.Add(split, FetchedDataset.Serve(split, worker.Group!, $"held-out-{links.Count}"));
        }
    }

    /// <summary>Returns one of the worker's splits as its trainer must read it.</summary>
    public Dataset<(Tensor Features, Tensor Labels)> Connect(Dataset<(Tensor Features, Tensor Labels)> split) =>
        links.TryGetValue(split, out SampleLinks? owners) ? new FetchedDataset(split, owners) : split;

    /// <summary>The same for the split of a validation.</summary>
    public Validation<(Tensor Features, Tensor Labels)>? Connect(Validation<(Tensor Features, Tensor Labels)>? validation) =>
        validation is null ? null : validation with { Data = Connect(validation.Data) };

    public void Dispose()
    {
        foreach (SampleLinks owners in links.Values) owners.Dispose();
    }
}
