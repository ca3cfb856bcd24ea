using static TorchSharp.torch;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// Records where a view, such as one column of indices, lies in a batch tensor. <see cref="RemoteEmbedding"/> uses it to find the same view
/// of the next batch, and so to prefetch that batch's embedding rows.
/// </summary>
internal sealed class BatchView(Tensor view)
{
    private readonly nint storageAddress = BorrowedTensor.StorageAddress(view);
    private readonly long offset = view.storage_offset();
    private readonly long[] shape = view.shape;
    private readonly long[] strides = view.stride();
    private readonly ScalarType type = view.dtype;

    /// <summary>
    /// Returns the same view of <paramref name="next"/>, which may have a different number of samples. Returns null if the recorded tensor
    /// is not a view of <paramref name="batch"/>, or if the two batches differ in dtype or layout.
    /// </summary>
    public Tensor? FindInNextBatch(Tensor batch, Tensor next)
    {
        if (BorrowedTensor.StorageAddress(batch) != storageAddress || batch.dtype != type || next.dtype != type) return null;
        if (batch.dim() == 0 || next.dim() != batch.dim() || !batch.is_contiguous() || !next.is_contiguous()) return null;
        if (!batch.shape.AsSpan(1).SequenceEqual(next.shape.AsSpan(1))) return null;
        long[] sizes = [.. shape.Select((size, dim) => IsBatchDimension(dim) ? next.shape[0] : size)];
        long start = offset - batch.storage_offset();
        long lastElement = start + sizes.Zip(strides, static (size, stride) => (size - 1) * stride).Sum();
        return start >= 0 && lastElement < next.numel() ? next.as_strided(sizes, strides, next.storage_offset() + start) : null;

        bool IsBatchDimension(int dim) => shape[dim] == batch.shape[0] && strides[dim] == batch.stride(0);
    }
}
