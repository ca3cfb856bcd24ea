using TorchSharp.Modules;

namespace Skein.Training;

/// <summary>Until it is disposed, makes the running statistics of batch norm layers a plain average over the following batches.</summary>
internal sealed class BatchNormAverage(BatchNorm[] layers) : IDisposable
{
    private readonly double?[] momenta = Array.ConvertAll(layers, static layer => layer.momentum);

    /// <summary>The total weight of the batches so far.</summary>
    public double Weight { get; private set; }

    /// <summary>Sets the weight of the next forward pass. The first pass replaces the earlier statistics.</summary>
    public void BeginBatch(double weight)
    {
        Weight += weight;
        foreach (BatchNorm layer in layers) layer.momentum = weight / Weight;
    }

    public void Dispose()
    {
        foreach ((int index, BatchNorm layer) in layers.Index()) layer.momentum = momenta[index];
    }
}
