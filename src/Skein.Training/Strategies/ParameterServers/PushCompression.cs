using System.Numerics.Tensors;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;

namespace Skein.Training;

/// <summary>
/// Compresses the gradients that a worker pushes, and keeps what was not sent for its next push: error feedback (Karimireddy et al. 2019).
/// One thread at a time.
/// </summary>
/// <param name="spec">A method that has a codec.</param>
/// <param name="parameters">Those that servers hold.</param>
/// <param name="seed">Of this worker's random choices.</param>
internal sealed class PushCompression(CompressionSpec spec, IReadOnlyList<NamedParameter> parameters, long seed)
{
    private readonly Dictionary<(int Parameter, long Start), Codec> codecs = [];
    private readonly List<(int Parameter, int Start, int Length)> encoded = [];
    private readonly float[][] residual = MakeVectors(spec, parameters), pendingResidual = MakeVectors(spec, parameters);
    private long plainBytes;
    private long encodedBytes;

    /// <summary>The float32 size of the gradients so far, divided by their encoded size; null before the first.</summary>
    public double? Ratio => encodedBytes > 0 ? (double)plainBytes / encodedBytes : null;

    /// <inheritdoc cref="Skein.ParameterServer.GradientEncoder"/>
    public ReadOnlyMemory<byte> Encode(int parameter, long start, ReadOnlySpan<float> gradient)
    {
        // The servers must see a NaN or an infinite value.
        if (gradient.IsEmpty || !(MathF.Abs(TensorPrimitives.MaxMagnitude(gradient)) <= Codec.LargestValue)) return default;
        ReadOnlyMemory<byte> payload = EncodeFinite(parameter, start, gradient);
        plainBytes += (long)sizeof(float) * gradient.Length;
        encodedBytes += payload.Length;
        return payload;
    }

    /// <summary>The servers have what was encoded: the rest is for the next push.</summary>
    public void CommitResiduals()
    {
        foreach ((int parameter, int start, int length) in encoded)
        {
            pendingResidual[parameter].AsSpan(start, length).CopyTo(residual[parameter].AsSpan(start));
        }

        encoded.Clear();
    }

    /// <summary>Returns what was kept, by the parameters' names.</summary>
    public IEnumerable<StateTensor> State() => residual.Zip(parameters, static (values, entry) => StateTensor.OfArray(
        "compression.residual", entry.Name, values, 0, new Placement(TensorSlice.Whole(entry.Parameter.shape), StateRule.Averaged)));

    private ReadOnlyMemory<byte> EncodeFinite(int parameter, long start, ReadOnlySpan<float> gradient)
    {
        if (!codecs.TryGetValue((parameter, start), out Codec? codec))
        {
            codecs[(parameter, start)] = codec = spec.CreateCodec(unchecked((((seed * 1_000_003) + parameter) * 1_000_003) + start));
        }

        var payload = new byte[codec.MaxEncodedLength(gradient.Length)];
        if (!spec.HasErrorFeedback) return payload.AsMemory(0, codec.Encode(gradient, payload));
        Span<float> corrected = pendingResidual[parameter].AsSpan((int)start, gradient.Length);
        TensorPrimitives.Add(gradient, residual[parameter].AsSpan((int)start, gradient.Length), corrected);
        int length = codec.Encode(corrected, payload);
        var sent = new float[gradient.Length];
        codec.Decode(payload.AsSpan(0, length), sent);
        TensorPrimitives.Subtract(corrected, sent, corrected);
        encoded.Add((parameter, (int)start, gradient.Length));
        return payload.AsMemory(0, length);
    }

    private static float[][] MakeVectors(CompressionSpec spec, IReadOnlyList<NamedParameter> parameters) =>
        spec.HasErrorFeedback ? [.. parameters.Select(static entry => new float[entry.Parameter.numel()])] : [];
}
