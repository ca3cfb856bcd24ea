using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>
/// A buffer for collectives in host memory, and a tensor with the same elements on the model's device. On the CPU they share their
/// memory; elsewhere they are two copies, which <see cref="ToHost"/> and <see cref="ToDevice"/> make equal.
/// </summary>
internal sealed class StagedBuffer<T> : IDisposable where T : unmanaged
{
    private readonly SharedBuffer<T> memory;
    private readonly Tensor host;

    /// <summary>Allocates zeros. Collective: every rank makes the same buffers in the same order.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="length">The number of elements of the tensor.</param>
    /// <param name="more">The number of elements behind the tensor's, which are in host memory only.</param>
    /// <param name="type">The tensor's name for <typeparamref name="T"/>.</param>
    /// <param name="device">The tensor's device.</param>
    public StagedBuffer(ProcessGroup group, int length, int more, ScalarType type, Device device)
    {
        if (HostStaging.IsAddressable(device))
        {
            memory = group.AllocateShared<T>(length + more);
            Tensor = host = BorrowedTensor.Create(memory.Pointer, length, type);
        }
        else
        {
            using Tensor whole = zeros(length + more, type, device), pinned = HostStaging.NewBuffer(whole);
            memory = new SharedBuffer<T>(HostStaging.Address(pinned), length + more, null);
            (Tensor, host) = (whole.narrow(0, 0, length).DetachFromDisposeScope(), pinned.narrow(0, 0, length).DetachFromDisposeScope());
        }

        memory.GetSpan().Clear();
    }

    /// <summary>The elements that are averaged, flat, on the device.</summary>
    public Tensor Tensor { get; }

    /// <summary>The host's memory.</summary>
    public Memory<T> Memory => memory.Memory;

    /// <summary>The host's memory, for calls that are over when they return.</summary>
    public Span<T> Span => memory.GetSpan();

    /// <summary>Copies the tensor to the host's memory, where it is not there already.</summary>
    public void ToHost()
    {
        if (!ReferenceEquals(host, Tensor)) HostStaging.Download(Tensor, host);
    }

    /// <summary>Copies the host's memory to the tensor, where it is not there already.</summary>
    public void ToDevice()
    {
        if (!ReferenceEquals(host, Tensor)) HostStaging.Upload(host, Tensor);
    }

    public void Dispose()
    {
        if (!ReferenceEquals(host, Tensor)) Tensor.Dispose();
        host.Dispose();
        memory.Dispose();
    }
}
