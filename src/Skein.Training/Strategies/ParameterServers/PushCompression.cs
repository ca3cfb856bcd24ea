using System.Numerics.Tensors;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// Compresses the gradients that a worker pushes to the parameter servers. With error feedback (Karimireddy et al. 2019), the residual that
/// compression has dropped is added to the next push. Not thread-safe.
/// </summary>
/// <param name="spec">A compression method that has a codec.</param>
/// <param name="parameters">The parameters that the servers hold.</param>
/// <param name="seed">The seed of this worker's random rounding or sampling.</param>
internal sealed class PushCompression(CompressionSpec spec, IReadOnlyList<NamedParameter> parameters, long seed)
{
    // Each slice of a parameter has its own codec, because the slices go to different servers.
    private readonly Dictionary<(int Parameter, long Start), Codec> codecs = [];
    private readonly List<(int Parameter, int Start, int Length)> encoded = [];

    // A push writes its new residuals to pendingResidual. They take effect only when the servers have accepted the push.
    private readonly float[][] residual = AllocateResiduals(spec, parameters);
    private readonly float[][] pendingResidual = AllocateResiduals(spec, parameters);
    private long earlierPushes;
    private long plainBytes;
    private long encodedBytes;

    /// <summary>The float32 size of the gradients so far, divided by their encoded size; null before the first.</summary>
    public double? Ratio => encodedBytes > 0 ? (double)plainBytes / encodedBytes : null;

    /// <inheritdoc cref="Skein.ParameterServer.GradientEncoder"/>
    public ReadOnlyMemory<byte> Encode(int parameter, long start, ReadOnlySpan<float> gradient)
    {
        // An empty result sends the gradient uncompressed, because the servers must see any NaN or infinite value.
        if (gradient.IsEmpty || !(MathF.Abs(TensorPrimitives.MaxMagnitude(gradient)) <= Codec.LargestValue)) return default;
        ReadOnlyMemory<byte> payload = EncodeFinite(parameter, start, gradient);
        plainBytes += (long)sizeof(float) * gradient.Length;
        encodedBytes += payload.Length;
        return payload;
    }

    /// <summary>Makes the latest push's residuals count for the next push. Call it once the servers have accepted the push.</summary>
    public void CommitResiduals()
    {
        foreach ((int parameter, int start, int length) in encoded)
        {
            pendingResidual[parameter].AsSpan(start, length).CopyTo(residual[parameter].AsSpan(start));
        }

        encoded.Clear();
    }

    /// <summary>Makes the codecs continue after so many pushes of a restored run, instead of repeating their random numbers.</summary>
    public void ContinueAfter(long pushes)
    {
        earlierPushes = pushes;
        codecs.Clear();
    }

    /// <summary>Returns the residuals by parameter name, for a checkpoint.</summary>
    public IEnumerable<StateTensor> State() => residual.Zip(parameters, static (values, entry) => StateTensor.OfArray(
        "compression.residual", entry.Name, values, 0, new Placement(TensorSlice.Whole(entry.Parameter.shape), StateRule.Averaged)));

    private ReadOnlyMemory<byte> EncodeFinite(int parameter, long start, ReadOnlySpan<float> gradient)
    {
        if (!codecs.TryGetValue((parameter, start), out Codec? codec))
        {
            codecs[(parameter, start)] = codec = spec.CreateCodec(unchecked((((seed * 1_000_003) + parameter) * 1_000_003) + start));
            codec.Position = earlierPushes;
        }

        var payload = new byte[codec.MaxEncodedLength(gradient.Length)];
        if (!spec.HasErrorFeedback) return payload.AsMemory(0, codec.Encode(gradient, payload));

        // Encodes gradient + residual. The new residual is that sum minus its decoded value.
        Span<float> corrected = pendingResidual[parameter].AsSpan((int)start, gradient.Length);
        TensorPrimitives.Add(gradient, residual[parameter].AsSpan((int)start, gradient.Length), corrected);
        int length = codec.Encode(corrected, payload);
        var sent = new float[gradient.Length];
        codec.Decode(payload.AsSpan(0, length), sent);
        TensorPrimitives.Subtract(corrected, sent, corrected);
        encoded.Add((parameter, (int)start, gradient.Length));
        return payload.AsMemory(0, length);
    }

    private static float[][] AllocateResiduals(CompressionSpec spec, IReadOnlyList<NamedParameter> parameters) =>
        spec.HasErrorFeedback ? [.. parameters.Select(static entry => new float[entry.Parameter.numel()])] : [];
}
