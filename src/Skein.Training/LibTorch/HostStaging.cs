using System.Runtime.CompilerServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>
/// Moves tensors between their device and host memory, where collectives, parameter servers and checkpoints read and write them.
/// <see cref="IsAddressable(Device)"/> alone decides whether a copy is needed. A copy to the host is complete on return.
/// </summary>
/// <remarks>The <c>site</c> parameters are filled in by the compiler, for <see cref="ForcedStaging"/>.</remarks>
internal static class HostStaging
{
    /// <summary>Returns whether managed code may read and write a device's memory through pointers.</summary>
    public static bool IsAddressable(Device device) => IsAddressable(device.type);

    /// <summary>Returns whether managed code may read and write a tensor's memory through pointers.</summary>
    public static bool IsAddressable(Tensor tensor) => IsAddressable(tensor.device_type);

    /// <summary>Returns the address of a tensor in host memory, for reading and writing its elements.</summary>
    /// <exception cref="InvalidOperationException">The tensor is on another device, so using its address would crash.</exception>
    public static nint Address(Tensor host) => host.device_type == DeviceType.CPU
        ? BorrowedTensor.Address(host)
        : throw new InvalidOperationException($"expected a tensor in host memory, but it is on {host.device}");

    /// <summary>Returns a tensor's values, detached and contiguous in host memory: a view if possible, otherwise a copy.</summary>
    public static Tensor ToHost(Tensor tensor, [CallerFilePath] string site = "")
    {
        using Tensor values = tensor.detach();
        if (IsAddressable(values)) return values.contiguous();
        Tensor host = empty(values.shape, values.dtype, CPU);
        Download(values, host, site);
        return host;
    }

    /// <summary>Returns a host tensor's values on a device: a view if possible, otherwise a copy.</summary>
    public static Tensor ToDevice(Tensor host, Device device, [CallerFilePath] string site = "")
    {
        if (IsAddressable(device)) return host.alias();
        Tensor tensor = empty(host.shape, host.dtype, device);
        Upload(host, tensor, site);
        return tensor;
    }

    /// <summary>Copies a tensor of any device into host memory.</summary>
    public static void Download(Tensor tensor, Tensor host, [CallerFilePath] string site = "")
    {
        host.copy_(tensor);
        ForcedStaging.Current?.Count(site, toHost: true);
    }

    /// <summary>Copies host memory into a tensor of any device.</summary>
    public static void Upload(Tensor host, Tensor tensor, [CallerFilePath] string site = "")
    {
        tensor.copy_(host);
        ForcedStaging.Current?.Count(site, toHost: false);
    }

    /// <summary>Returns uninitialized host memory of a tensor's shape and type, pinned for a GPU. The caller disposes it.</summary>
    public static Tensor NewBuffer(Tensor like) =>
        (like.device_type == DeviceType.CUDA ? PinnedMemory.EmptyLike(like) : empty(like.shape, like.dtype, CPU)).DetachFromDisposeScope();

    /// <summary>Copies a <see cref="NewBuffer"/> to a device without waiting. The caller may dispose it, but not change it.</summary>
    public static void UploadBuffer(Tensor buffer, Tensor tensor, string site)
    {
        tensor.copy_(buffer, tensor.device_type == DeviceType.CUDA);
        ForcedStaging.Current?.Count(site, toHost: false);
    }

    private static bool IsAddressable(DeviceType type) => type == DeviceType.CPU && ForcedStaging.Current is null;
}
