using System.Globalization;
using Skein.Training.Compression;

namespace Skein.Training.Strategies.Auto;

/// <summary>
/// One way for the ranks of an <see cref="AutoStrategy"/> to synchronize: exact data parallelism, compressed gradients, or local SGD.
/// </summary>
/// <param name="Compression">The compression of the gradients, or of the parameter changes after local steps.</param>
/// <param name="LocalSteps">The number of steps between synchronizations; 1 averages the gradients of every step.</param>
/// <param name="BucketBytes">The size of the gradient buckets; 0 for the default ones.</param>
internal sealed record SyncMethod(CompressionSpec Compression, int LocalSteps = 1, int BucketBytes = 0)
{
    public static CompressionSpec Int8 { get; } = CompressionSpec.Parse("int8");

    public static CompressionSpec Qsgd { get; } = CompressionSpec.Parse("qsgd:4");

    public static SyncMethod Exact { get; } = new(CompressionSpec.None);

    // Checkpoints store the index, so new entries go to the end.
    private static CompressionSpec[] Compressions { get; } = [CompressionSpec.None, Int8, Qsgd];

    /// <summary>Whether the method is local SGD.</summary>
    public bool IsLocal => LocalSteps > 1;

    public bool IsCompressed => Compression != CompressionSpec.None;

    public bool IsExact => !IsLocal && !IsCompressed;

    /// <summary>Parses the result of <see cref="ToString"/>.</summary>
    /// <exception cref="InvalidDataException">The text does not describe a method.</exception>
    public static SyncMethod Parse(string text)
    {
        if (text.Split(' ') is [var name, var steps, var bytes]
            && long.TryParse(steps, CultureInfo.InvariantCulture, out long localSteps)
            && long.TryParse(bytes, CultureInfo.InvariantCulture, out long bucketBytes))
        {
            return FromNumbers([Array.FindIndex(Compressions, spec => $"{spec}" == name), localSteps, bucketBytes]);
        }

        throw new InvalidDataException($"the recorded strategy '{text}' is not of the form COMPRESSION LOCAL_STEPS BUCKET_BYTES");
    }

    /// <summary>Restores a method from the result of <see cref="ToNumbers"/>, which checkpoints store.</summary>
    /// <exception cref="InvalidDataException">The numbers do not describe a method.</exception>
    public static SyncMethod FromNumbers(long[] numbers)
    {
        if (numbers is [>= 0, >= 1 and <= int.MaxValue, >= 0 and <= int.MaxValue] && numbers[0] < Compressions.Length)
        {
            return new(Compression: Compressions[numbers[0]], LocalSteps: (int)numbers[1], BucketBytes: (int)numbers[2]);
        }

        throw new InvalidDataException(
            $"the stored choice of the automatic strategy, [{string.Join(", ", numbers)}], is damaged or from a newer release");
    }

    public long[] ToNumbers() => [Array.IndexOf(Compressions, Compression), LocalSteps, BucketBytes];

    public override string ToString() => string.Create(CultureInfo.InvariantCulture, $"{Compression} {LocalSteps} {BucketBytes}");
}
