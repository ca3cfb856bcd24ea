namespace Skein.Training.Models;

/// <summary>Until it is disposed, makes the running statistics of batch norm layers a plain average over the following batches.</summary>
internal sealed class BatchNormAverage(BatchNormView[] layers) : IDisposable
{
    /// <summary>The total weight of the batches so far.</summary>
    public double Weight { get; private set; }

    /// <summary>Sets the weight of the next forward pass. The first pass replaces the earlier statistics.</summary>
    public void BeginBatch(double weight)
    {
        Weight += weight;
        foreach (BatchNormView layer in layers) layer.SetMomentum(weight / Weight);
    }

    public void Dispose()
    {
        foreach (BatchNormView layer in layers) layer.SetMomentum(layer.Momentum);
    }
}
