using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Copies the first samples of any dataset into memory, for code that only needs an example of the data.</summary>
internal static class DataSample
{
    public static InMemoryDataset Of(Dataset<(Tensor Features, Tensor Labels)> data, int count)
    {
        using var scope = NewDisposeScope();
        long[] indices = [.. Enumerable.Range(0, Math.Min(count, data.Count)).Select(static index => (long)index)];
        (Tensor features, Tensor labels) = data.Gather(indices, CPU);
        return new InMemoryDataset(features, labels);
    }
}
