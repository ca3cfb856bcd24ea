using System.Globalization;
using Skein.Training.Compression.Codecs;

namespace Skein.Training.Compression;

/// <summary>A compression method. The built-in ones are the rows of <see cref="All"/>.</summary>
/// <param name="Name">Its name in <c>--compression</c>.</param>
internal sealed record CompressionMethod(string Name)
{
    private static readonly MethodParameter Ratio = MethodParameter.Fraction("RATIO");

    /// <summary>The methods of <c>--compression</c>.</summary>
    public static IReadOnlyList<CompressionMethod> All { get; } =
    [
        new("none"),
        new("fp16") { Codec = static (_, _, _) => new Float16Codec() },
        new("bf16") { Codec = static (_, _, _) => new BFloat16Codec() },
        new("int8") { Codec = static (_, _, _) => new Int8Codec(), HasErrorFeedback = true },
        new("qsgd") { Parameter = MethodParameter.Integer("BITS", 2, 8), Codec = static (bits, seed, _) => new QsgdCodec((int)bits, seed) },
        new("topk")
        {
            Parameter = Ratio,
            Codec = static (ratio, _, warmupSteps) => new TopKCodec(ratio, warmupSteps),
            HasErrorFeedback = true,
            IsSparse = true,
        },
        new("randomk")
        {
            Parameter = Ratio,
            Codec = static (ratio, seed, _) => new RandomKCodec(ratio, seed),
            HasErrorFeedback = true,
            IsSparse = true,
        },
        new("powersgd") { Parameter = MethodParameter.Integer("RANK", 1, 1024), HasErrorFeedback = true },
        new("signsgd") { Codec = static (_, _, _) => new SignCodec(scaled: true), HasErrorFeedback = true },
        new("signsgd:majority") { Codec = static (_, _, _) => new SignCodec(scaled: false) },
        new("auto"),
    ];

    /// <summary>The number that follows the name after a colon; null for none.</summary>
    public MethodParameter? Parameter { get; init; }

    /// <summary>Makes the codec from the parameter, a seed and the number of warm-up steps; null where the method has no codec.</summary>
    public Func<double, long, int, Codec>? Codec { get; init; }

    /// <summary>Whether the compression error is added to the next vector.</summary>
    public bool HasErrorFeedback { get; init; }

    /// <summary>True when only some of the values are sent, each nearly as it is.</summary>
    public bool IsSparse { get; init; }
}

/// <summary>The number in a method's text.</summary>
/// <param name="Name">What stands for it in messages.</param>
/// <param name="Range">The numbers that it may be, in words.</param>
/// <param name="Read">Reads it; null for what is no such number.</param>
internal sealed record MethodParameter(string Name, string Range, Func<string?, double?> Read)
{
    public static MethodParameter Integer(string name, int min, int max) => new(
        name, $"an integer from {min} to {max}",
        text => int.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out int value) && value >= min && value <= max
            ? value
            : null);

    public static MethodParameter Fraction(string name) => new(
        name, "a number in (0, 1]",
        static text => double.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out double value) && value is > 0 and <= 1
            ? value
            : null);
}
