using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>Summarizes the values of a loop's data, so that <see cref="LoopData"/> can tell other data of the same size.</summary>
internal static class DataSummaries
{
    // Samples may be slow to load, and are read again for every pass.
    private const int LoadedSamples = 8;
    private const int MaxElementsInMemory = 1 << 16;

    public static DataSummary OfBatch(object? batch) => Summarize(batch, isOfDataset: false);

    /// <summary>Summarizes evenly spaced samples. Returns null if they vary by themselves, as under a <c>System.Random</c>.</summary>
    public static DataSummary? OfDataset<TSample>(utils.data.Dataset<TSample> dataset)
    {
        if (dataset is TensorDataset tensors) return OfTensors(tensors);
        var first = new DataMark(0, LoadSamples(dataset));
        var second = new DataMark(0, LoadSamples(dataset));
        return first.Matches(second) ? first.Content : null;
    }

    private static DataSummary OfTensors(TensorDataset dataset)
    {
        using DisposeScope scope = NewDisposeScope();
        long elements = Math.Max(1, dataset.GetTensor(0).Sum(static column => column.numel()));
        long[] samples = SpaceEvenly(dataset.Count, Math.Max(LoadedSamples, MaxElementsInMemory / elements));
        using IEnumerator<IList<Tensor>> rows = TensorRows.Read(dataset, samples, CPU, disposesBatch: true).GetEnumerator();
        rows.MoveNext();
        return Summarize(rows.Current, isOfDataset: true);
    }

    private static DataSummary LoadSamples<TSample>(utils.data.Dataset<TSample> dataset)
    {
        using IDisposable generator = DeviceGenerator.Preserve();
        using DisposeScope scope = NewDisposeScope();
        DeviceGenerator.SeedAll(0);
        object?[] samples = Array.ConvertAll(SpaceEvenly(dataset.Count, LoadedSamples), index => (object?)dataset.GetTensor(index));
        return Summarize(samples, isOfDataset: true);
    }

    private static long[] SpaceEvenly(long count, long wanted)
    {
        long taken = Math.Min(count, wanted);
        return [.. Enumerable.Range(0, (int)taken).Select(index => index * (count - 1) / Math.Max(1, taken - 1))];
    }

    private static DataSummary Summarize(object? values, bool isOfDataset)
    {
        using DisposeScope scope = NewDisposeScope();
        (uint checksum, double projection) = BatchParts.Summarize(values);
        // The projections are relative to the tensors' norms, and so would miss labels of another scale.
        foreach (Tensor tensor in BatchParts.ListLeaves(values).OfType<Tensor>())
        {
            if (!tensor.is_floating_point() || tensor.is_sparse) continue;
            projection += double.LogP1(tensor.detach().to(float64).nan_to_num(0, 0, 0).square().sum().sqrt().item<double>());
        }

        return new DataSummary(checksum, projection, isOfDataset);
    }
}
