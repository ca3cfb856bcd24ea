using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The place of a tensor's values in a batch, so that the same part of another batch can be told before a model takes it.
/// </summary>
internal sealed class BatchView(Tensor part)
{
    private readonly nint storageAddress = BorrowedTensor.StorageAddress(part);
    private readonly long offset = part.storage_offset();
    private readonly long[] shape = part.shape;
    private readonly long[] strides = part.stride();
    private readonly ScalarType type = part.dtype;

    /// <summary>
    /// The same part of <paramref name="next"/>, of which there may be more or fewer samples; null where this is no view of
    /// <paramref name="batch"/>, or the two are not alike.
    /// </summary>
    public Tensor? FindInNextBatch(Tensor batch, Tensor next)
    {
        if (BorrowedTensor.StorageAddress(batch) != storageAddress || batch.dtype != type || next.dtype != type) return null;
        if (batch.dim() == 0 || next.dim() != batch.dim() || !batch.is_contiguous() || !next.is_contiguous()) return null;
        if (!batch.shape.AsSpan(1).SequenceEqual(next.shape.AsSpan(1))) return null;
        long[] sizes = [.. shape.Select((size, dim) => IsBatchDimension(dim) ? next.shape[0] : size)];
        long start = offset - batch.storage_offset();
        long last = start + sizes.Zip(strides, static (size, stride) => (size - 1) * stride).Sum();
        return start >= 0 && last < next.numel() ? next.as_strided(sizes, strides, next.storage_offset() + start) : null;

        bool IsBatchDimension(int dim) => shape[dim] == batch.shape[0] && strides[dim] == batch.stride(0);
    }
}
