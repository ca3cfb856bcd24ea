namespace Skein.Training.Compression;

/// <summary>
/// The limit on model size that follows from .NET's maximum array length. It applies to compression, and to strategies that flatten many
/// parameters into one array.
/// </summary>
internal static class VectorLimit
{
    /// <summary>
    /// The maximum number of elements in a vector, and of bytes in a message. It leaves room in an array for headers and padding.
    /// </summary>
    public const long MaxLength = 2_140_000_000;

    // The vector length at which a codec's bytes per value are computed. At this length, the header is negligible.
    private const int SampleValues = 1 << 24;

    /// <summary>Returns the maximum vector length whose payload fits an array.</summary>
    public static long CountMaxValues(CompressionSpec spec) => CountMaxValues(spec, warmupSteps: 0, ranks: 1);

    /// <summary>Returns the maximum vector length that a <see cref="CompressedAverage"/> accepts.</summary>
    public static long CountMaxValues(CompressionSpec spec, int warmupSteps, int ranks)
    {
        if (spec.IsCustom || spec.Name is "none" or "auto" or "powersgd") return MaxLength;
        double bytesPerValue = (double)spec.CreateCodec(seed: 0, warmupSteps).MaxEncodedLength(SampleValues) / SampleValues;
        // Top-k gathers the payloads of all ranks.
        if (spec.Name == "topk") bytesPerValue *= ranks;
        return (long)(MaxLength / Math.Max(1, bytesPerValue));
    }

    /// <summary>Checks the number of a model's trainable parameters.</summary>
    /// <exception cref="NotSupportedException">The number exceeds <paramref name="max"/>.</exception>
    public static void CheckTrainable(TorchSharp.torch.nn.Module model, string feature, long max = MaxLength)
    {
        long count = ModelParameters.Trainable(model).Sum(static parameter => parameter.numel());
        if (count <= max) return;
        throw new NotSupportedException(
            $"the model has {count:N0} trainable parameters, but the limit of {feature} is {max:N0}: train LoRA adapters (--lora), or "
            + "use plain data parallelism or sharding");
    }
}
