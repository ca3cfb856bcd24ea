using Skein.Training.Compression;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Replication;

/// <summary>The values of tensors as bytes, one tensor after the other, for those who take them over without a process group.</summary>
internal static class TensorBytes
{
    /// <exception cref="NotSupportedException">They exceed an array.</exception>
    public static int Length(IEnumerable<Tensor> tensors)
    {
        long bytes = tensors.Sum(static tensor => tensor.numel() * tensor.element_size());
        if (bytes <= VectorLimit.MaxLength) return (int)bytes;
        throw new NotSupportedException(
            $"the workers must share {bytes:N0} bytes of the model at once, but the limit of push gossip and parameter servers is "
            + $"{VectorLimit.MaxLength:N0}: use data parallelism or sharding");
    }

    public static byte[] Read(params IReadOnlyCollection<Tensor> tensors)
    {
        using DisposeScope scope = NewDisposeScope();
        var all = new byte[Length(tensors)];
        Span<byte> rest = all;
        foreach (Tensor tensor in tensors.Where(static tensor => tensor.numel() > 0))
        {
            Span<byte> bytes = HostStaging.ToHost(tensor).bytes;
            bytes.CopyTo(rest);
            rest = rest[bytes.Length..];
        }

        return all;
    }

    public static void Write(IEnumerable<Tensor> tensors, ReadOnlySpan<byte> bytes)
    {
        using var noGradient = no_grad();
        using DisposeScope scope = NewDisposeScope();
        foreach (Tensor tensor in tensors.Where(static tensor => tensor.numel() > 0))
        {
            using Tensor copy = empty(tensor.shape, tensor.dtype);
            Span<byte> target = copy.bytes;
            bytes[..target.Length].CopyTo(target);
            bytes = bytes[target.Length..];
            RepeatedElements.Overwrite(tensor, copy);
        }
    }
}
