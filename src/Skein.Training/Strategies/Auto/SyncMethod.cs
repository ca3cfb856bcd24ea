using System.Globalization;
using Skein.Training.Compression;

namespace Skein.Training;

/// <summary>One way in which the ranks of an <see cref="AutoStrategy"/> keep their models together.</summary>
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

    public bool IsLocal => LocalSteps > 1;

    public bool IsCompressed => Compression != CompressionSpec.None;

    public bool IsExact => !IsLocal && !IsCompressed;

    /// <summary>Reads the result of <see cref="ToString"/>.</summary>
    /// <exception cref="InvalidDataException">The text is not a method.</exception>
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

    /// <summary>Reads the result of <see cref="ToNumbers"/>.</summary>
    /// <exception cref="InvalidDataException">The numbers are not a method.</exception>
    public static SyncMethod FromNumbers(long[] numbers)
    {
        if (numbers is [>= 0, >= 1 and <= int.MaxValue, >= 0 and <= int.MaxValue] && numbers[0] < Compressions.Length)
        {
            return new(Compressions[numbers[0]], (int)numbers[1], (int)numbers[2]);
        }

        throw new InvalidDataException(
            $"the stored choice of the automatic strategy, [{string.Join(", ", numbers)}], is damaged or from a newer release");
    }

    public long[] ToNumbers() => [Array.IndexOf(Compressions, Compression), LocalSteps, BucketBytes];

    public override string ToString() => string.Create(CultureInfo.InvariantCulture, $"{Compression} {LocalSteps} {BucketBytes}");
}
