using System.Runtime.InteropServices;

namespace Skein.Federated.Clients.Batched;

/// <summary>The gradients that the rows of a batch give one parameter, in a form that is much smaller than a copy for each row.</summary>
internal abstract class RowGradients
{
    /// <summary>Adds, for each range of rows, the squared norm of the sum of their gradients. It may be NaN or infinite.</summary>
    public abstract void AddSquaredNorms(ReadOnlySpan<Range> ranges, Span<double> squares);

    /// <summary>Adds each row's gradient, times its weight in [rows, 1], to the parameter's part of a sum.</summary>
    public abstract void AddWeighted(Tensor weights, Span<float> sum);

    protected static ReadOnlySpan<T> ValuesOf<T>(Tensor tensor) where T : struct => MemoryMarshal.Cast<byte, T>(tensor.bytes);
}
