using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Skein.Training.Models;
using Skein.Training.State;
using TorchSharp;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Federated.Clients;

/// <summary>
/// The running means and variances of a model's normalization layers, which follow the parameters in its vector. A layer that is in
/// evaluation mode when the model is handed over is frozen, and has no part in this.
/// </summary>
/// <remarks>
/// An update holds the statistics themselves, not their change. So the next model has a mean of variances that clients have measured,
/// however stale or compressed the model was that they began with. The count of batches is not sent, and is 0 in every global model.
/// <para>
/// In a run with a schema, each round's sites measure the statistics again for the averaged model, except with a robust strategy,
/// <c>--max-client-weight</c> or <c>fedper</c>. Updates carry running statistics uncompressed. Edge devices refuse layers with running
/// statistics unless they are frozen.
/// </para>
/// </remarks>
internal sealed class RunningStatistics
{
    private const float Unit = FederatedTensors.StatisticsUnit;

    private readonly (string Name, Tensor Values, bool IsVariance)[] statistics;
    private readonly Tensor[] counters;

    public RunningStatistics(nn.Module model)
    {
        (string Name, Tensor Buffer)[] buffers = [.. NormStatistics.List(model, isFrozen: static layer => !layer.training)];
        statistics =
        [
            .. buffers.Where(static one => !NormStatistics.IsCounter(one.Name)).OrderBy(static one => one.Name, StringComparer.Ordinal)
                .Select(static one => (one.Name, one.Buffer, NormStatistics.IsVariance(one.Name))),
        ];
        counters = [.. buffers.Where(static one => NormStatistics.IsCounter(one.Name)).Select(static one => one.Buffer)];
        Buffers = buffers.Select(static one => one.Name).ToHashSet();
        Length = checked((int)statistics.Sum(static one => one.Values.numel()));
    }

    /// <summary>The number of means and variances.</summary>
    public int Length { get; }

    /// <summary>The names of the layers' buffers, including their counts of batches.</summary>
    public IReadOnlySet<string> Buffers { get; }

    public void Read(Span<float> vector)
    {
        foreach ((_, Tensor tensor, _) in statistics)
        {
            Span<float> values = ValuesOf(tensor);
            TensorPrimitives.Divide(values, Unit, vector);
            vector = vector[values.Length..];
        }
    }

    public void Write(ReadOnlySpan<float> vector)
    {
        foreach ((_, Tensor tensor, bool isVariance) in statistics)
        {
            Span<float> values = ValuesOf(tensor);
            TensorPrimitives.Multiply(vector[..values.Length], Unit, values);
            // Only a faulty client sends a negative variance, and it would make every output NaN.
            if (isVariance) TensorPrimitives.Max(values, 0, values);
            vector = vector[values.Length..];
        }

        foreach (Tensor counter in counters) counter.bytes.Clear();
    }

    /// <summary>Returns the statistics for <see cref="RestoreUndefined"/>.</summary>
    public float[][] Copy() => Array.ConvertAll(statistics, static one => ValuesOf(one.Values).ToArray());

    /// <summary>
    /// Restores the variances that a batch with one value per channel has made NaN. <see cref="BatchNormHooks"/> prevent that too, but not
    /// for a layer that is run with <c>forward</c>.
    /// </summary>
    public void RestoreUndefined(float[][] before)
    {
        foreach (((_, Tensor tensor, _), float[] earlier) in statistics.Zip(before))
        {
            Span<float> values = ValuesOf(tensor);
            if (TensorPrimitives.IsNaNAny<float>(values)) earlier.CopyTo(values);
        }
    }

    /// <exception cref="NotSupportedException">A statistic is not float32 on the CPU.</exception>
    public void CheckTypes()
    {
        foreach ((string name, Tensor tensor, _) in statistics)
        {
            if (tensor.dtype == ScalarType.Float32 && tensor.device_type == DeviceType.CPU && tensor.is_contiguous()) continue;
            throw new NotSupportedException(
                $"the buffer '{name}' is {tensor.dtype} on {tensor.device}: federated clients train dense Float32 on the CPU");
        }
    }

    /// <exception cref="FederatedException">A statistic is too large for an update.</exception>
    public void CheckRange()
    {
        const float Limit = Unit * FixedPointSum.Limit;
        foreach ((string name, Tensor tensor, _) in statistics)
        {
            float largest = TensorPrimitives.MaxMagnitude(ValuesOf(tensor));
            if (Math.Abs(largest) < Limit) continue;
            throw new FederatedException(
                $"the running statistic '{name}' has reached {largest}, and the limit is {Limit}: scale the features, or lower the "
                + "learning rate");
        }
    }

    private static Span<float> ValuesOf(Tensor tensor) => MemoryMarshal.Cast<byte, float>(tensor.bytes);
}
