using System.Reflection;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Reads a batch of a <see cref="TensorDataset"/> with one <c>index_select</c> for each tensor. TorchSharp's loader runs two operations for
/// each sample, which takes a third of a small model's step.
/// </summary>
internal static class TensorRows
{
    private static readonly FieldInfo Columns = TorchSharpInternals.FindField(typeof(TensorDataset), "_tensors");

    /// <summary>
    /// Yields the one batch that TorchSharp's loader would collate from these samples, and disposes it when that loader would.
    /// </summary>
    public static IEnumerable<IList<Tensor>> Read(TensorDataset dataset, long[] samples, Device device, bool disposesBatch)
    {
        List<IDisposable> pinned = [];
        Tensor[] batch = Array.ConvertAll((Tensor[])Columns.GetValue(dataset)!, column => Select(column, samples, device, pinned));
        try
        {
            yield return [.. batch];
        }
        finally
        {
            pinned.ForEach(static copy => copy.Dispose());
            if (disposesBatch) Array.ForEach(batch, static rows => rows.Dispose());
        }
    }

    // While a pinned copy lives, the host can check the labels without asking the GPU.
    private static Tensor Select(Tensor column, long[] samples, Device device, List<IDisposable> pinned)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor rows = column.index_select(0, PinnedMemory.Upload(tensor(samples), column.device));
        using DisposeScope ofUpload = NewDisposeScope();
        Tensor uploaded = PinnedMemory.Upload(rows, device).DetachFromDisposeScope();
        pinned.AddRange(ofUpload.DisposablesView);
        ofUpload.Detach(ofUpload.DisposablesView);
        return uploaded;
    }
}
