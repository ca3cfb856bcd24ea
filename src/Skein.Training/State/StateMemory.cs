using Skein.Core.Memory;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.State;

/// <summary>Memory for copies of what ranks have learned.</summary>
internal static unsafe class StateMemory
{
    /// <summary>
    /// Returns a tensor without values in this machine's memory, the caller's to dispose. Its pages are there already: touched one by one
    /// they take several times as long as what is copied into them.
    /// </summary>
    public static Tensor Empty(ReadOnlySpan<long> shape, ScalarType type)
    {
        Tensor value = empty(shape, type, device: CPU).DetachFromDisposeScope();
        NativePages.PopulateBlock((byte*)BorrowedTensor.Address(value), (nint)(value.numel() * value.ElementSize));
        return value;
    }

    /// <summary>Disposes the tensors of <paramref name="parts"/> that are not also those of <paramref name="retained"/>.</summary>
    public static void Release(IEnumerable<StateTensor> parts, IEnumerable<StateTensor> retained)
    {
        HashSet<object> reused = new(retained.Select(static part => part.Value), ReferenceEqualityComparer.Instance);
        foreach (StateTensor part in parts.Where(part => !reused.Contains(part.Value))) part.Value.Dispose();
    }

    /// <summary>Returns a copy of the same shape in such memory.</summary>
    public static Tensor Copy(Tensor source)
    {
        using var noGradient = no_grad();
        Tensor copy = Empty(source.shape, source.dtype);
        HostStaging.Download(source, copy);
        return copy;
    }
}
