namespace Skein.Training.Compression;

/// <summary>The size limit of codecs, and of the strategies that keep many parameters in one array.</summary>
internal static class VectorLimit
{
    /// <summary>The most elements of a vector, and bytes of a message. It leaves an array room for headers and padding.</summary>
    public const long MaxLength = 2_140_000_000;

    // So long a payload's header does not count.
    private const int SampleValues = 1 << 24;

    /// <summary>Returns the most values of which one payload fits an array.</summary>
    public static long CountMaxValues(CompressionSpec spec) => CountMaxValues(spec, warmupSteps: 0, ranks: 1);

    /// <summary>Returns the most values that a <see cref="CompressedAverage"/> takes.</summary>
    public static long CountMaxValues(CompressionSpec spec, int warmupSteps, int ranks)
    {
        if (spec.IsCustom || spec.Name is "none" or "auto" or "powersgd") return MaxLength;
        double bytesPerValue = (double)spec.CreateCodec(seed: 0, warmupSteps).MaxEncodedLength(SampleValues) / SampleValues;
        // Top-k gathers the payloads of all ranks.
        if (spec.Name == "topk") bytesPerValue *= ranks;
        return (long)(MaxLength / Math.Max(1, bytesPerValue));
    }

    /// <summary>Checks the number of a model's trainable parameters.</summary>
    /// <exception cref="NotSupportedException">They exceed <paramref name="max"/>.</exception>
    public static void CheckTrainable(TorchSharp.torch.nn.Module model, string feature, long max = MaxLength)
    {
        long count = ModelParameters.Trainable(model).Sum(static parameter => parameter.numel());
        if (count <= max) return;
        throw new NotSupportedException(
            $"the model has {count:N0} trainable parameters, but the limit of {feature} is {max:N0}: train LoRA adapters (--lora), or "
            + "use plain data parallelism or sharding");
    }
}
