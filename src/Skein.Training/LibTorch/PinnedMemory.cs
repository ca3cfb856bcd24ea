using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>Moves batches to a GPU through page-locked memory, so that the host does not wait for the GPU. Thread-safe.</summary>
/// <remarks>
/// <para>
/// A trainer prefetches the next batch on a second CUDA stream. In a single process, the host runs a step ahead of the GPU. It waits once
/// per step under data parallelism with NCCL, and twice under the other strategies. <c>fp16-mixed</c> adds at most one wait, for the check
/// for overflow. Checkpoints and collectives through host memory add waits. So does every 100th step of <c>ddp</c> and <c>sharded</c>, for
/// each bucket or unit, to record the rank's own gradient norm.
/// </para>
/// <para>
/// <c>--detect-anomaly</c> waits for each module, and <c>--offload-optimizer</c> for each unit. <c>--packing</c> waits for each layer in a
/// pipeline. <c>LossSum.CrossEntropy</c> waits for each micro-batch, unless its labels and class weights come unchanged from
/// <c>Upload</c>.
/// </para>
/// </remarks>
internal static class PinnedMemory
{
    // LibTorch caches pinned blocks until the process ends, which suits batches but not whole datasets.
    private const long MaxBytes = 1L << 30;

    private static readonly ConditionalWeakTable<Tensor, HostCopy> Uploaded = [];
    private static volatile bool isRefused;

    /// <summary>
    /// Like <c>host.pin_memory().to(device, non_blocking=True)</c> for a CUDA device, and <c>host.to(device)</c> for any other. The caller
    /// may change or dispose <paramref name="host"/> at once. The pinned copy belongs to the current dispose scope. A tensor above 1 GiB is
    /// copied without pinning.
    /// </summary>
    public static Tensor Upload(Tensor host, Device device)
    {
        ArgumentNullException.ThrowIfNull(host);
        ArgumentNullException.ThrowIfNull(device);
        if (device.type != DeviceType.CUDA || host is not { device_type: DeviceType.CPU, is_sparse: false, requires_grad: false }
            || host.numel() * host.ElementSize is 0 or > MaxBytes)
        {
            return host.to(device);
        }

        // pin_memory would keep the gaps of a view, and would not copy a tensor that is pinned already.
        using Tensor? copy = host.is_contiguous() && !host.is_pinned() ? null : host.clone();
        Tensor pinned = Pin(copy ?? host), result = pinned.to(device, non_blocking: true);
        if (VersionOf(result) is >= 0 and var version) Uploaded.Add(result, new(pinned, StorageOf(result), version));
        return result;
    }

    /// <summary>
    /// Returns a tensor with the same values that the host can read without waiting for the GPU, if there is one: the pinned copy from
    /// <see cref="Upload"/>, while that is not disposed and the uploaded tensor is unchanged. It also works for views.
    /// </summary>
    /// <returns>A read-only view of the pinned copy, or else <paramref name="tensor"/> itself.</returns>
    public static Tensor PreferHost(Tensor tensor)
    {
        if (tensor.device_type != DeviceType.CUDA) return tensor;
        nint storage = StorageOf(tensor);
        foreach ((Tensor uploaded, HostCopy copy) in Uploaded)
        {
            // The memory of a disposed tensor may belong to another one by now.
            if (uploaded.IsInvalid || copy.Values.IsInvalid)
            {
                Uploaded.Remove(uploaded);
            }
            else if (copy.Storage == storage && copy.Values.dtype == tensor.dtype && copy.Version == VersionOf(tensor))
            {
                return copy.Values.as_strided(tensor.shape, tensor.stride(), tensor.storage_offset());
            }
        }

        return tensor;
    }

    /// <summary>Copies a pageable tensor into pinned memory, or into pageable memory once the system has refused to pin more.</summary>
    internal static Tensor Pin(Tensor host) => TryPin(host, static values => values.pin_memory()) ?? host.clone();

    /// <summary>Like <see cref="Pin"/>, but only allocates: uninitialized host memory for a tensor of any device.</summary>
    internal static Tensor EmptyLike(Tensor like) =>
        TryPin(like, static tensor => (Tensor)ScriptedOperators.Call("pinned", tensor)) ?? empty(like.shape, like.dtype, CPU);

    private static Tensor? TryPin(Tensor tensor, Func<Tensor, Tensor> pin)
    {
        try
        {
            if (!isRefused) return pin(tensor);
        }
        catch (ExternalException)
        {
            // Copies from pageable memory are slower, but just as correct.
            isRefused = true;
        }

        return null;
    }

    private static nint StorageOf(Tensor tensor) => BorrowedTensor.Address(tensor) - (nint)(tensor.storage_offset() * tensor.ElementSize);

    // Counts the in-place changes of a tensor and its views; -1 in inference mode, which does not track them.
    private static long VersionOf(Tensor tensor)
    {
        using var version = (Scalar)ScriptedOperators.Call("version", tensor);
        return version.ToInt64();
    }

    private sealed record HostCopy(Tensor Values, nint Storage, long Version);
}
