using System.Globalization;
using Skein.Collectives;
using Skein.Training.Compression.AllReduce;
using Skein.Training.Compression.Codecs;

namespace Skein.Training.Compression;

/// <summary>A way to send fewer bytes. All that tells one from the others stands in its row of <see cref="All"/>.</summary>
/// <param name="Name">What is written for it.</param>
internal sealed record CompressionMethod(string Name)
{
    private static readonly MethodParameter Ratio = MethodParameter.Fraction("RATIO");

    /// <summary>The methods of <c>--compression</c>.</summary>
    public static IReadOnlyList<CompressionMethod> All { get; } =
    [
        new("none") { AllReduce = static vector => new PlainAllReduce(vector.Group) },
        new("fp16")
        {
            Codec = static (_, _, _) => new Float16Codec(),
            AllReduce = static vector => new Float16AllReduce(vector.Group, vector.Length),
        },
        new("bf16")
        {
            Codec = static (_, _, _) => new BFloat16Codec(),
            AllReduce = static vector => new ReducedAllReduce<BFloat16>(vector.Group, vector.SharedCodec(), head: 0, vector.Length),
        },
        new("int8") { Codec = static (_, _, _) => new Int8Codec(), KeepsRest = true },
        new("qsgd") { Parameter = MethodParameter.Whole("BITS", 2, 8), Codec = static (bits, seed, _) => new QsgdCodec((int)bits, seed) },
        new("topk")
        {
            Parameter = Ratio,
            Codec = static (ratio, _, warmupSteps) => new TopKCodec(ratio, warmupSteps),
            KeepsRest = true,
            IsSparse = true,
            AllReduce = static vector => new GatheredAllReduce(vector.Group, vector.OwnCodec(), vector.Length),
        },
        new("randomk")
        {
            Parameter = Ratio,
            Codec = static (ratio, seed, _) => new RandomKCodec(ratio, seed),
            KeepsRest = true,
            IsSparse = true,
            AllReduce = static vector => new ReducedAllReduce<float>(vector.Group, vector.SharedCodec(), RandomKCodec.Head, vector.Length),
        },
        new("powersgd")
        {
            Parameter = MethodParameter.Whole("RANK", 1, 1024),
            KeepsRest = true,
            AllReduce = static vector => new PowerSgdAllReduce(vector.Group, vector.Places, (int)vector.Spec.Parameter, vector.SharedSeed),
        },
        new("signsgd") { Codec = static (_, _, _) => new SignCodec(scaled: true), KeepsRest = true },
        new("signsgd:majority") { Codec = static (_, _, _) => new SignCodec(scaled: false) },
        new("auto")
        {
            AllReduce = static vector => throw new NotSupportedException(
                $"compression {vector.Spec} cannot run directly: it must first be resolved to a concrete method"),
        },
    ];

    /// <summary>The number that follows the name after a colon; null for none.</summary>
    public MethodParameter? Parameter { get; init; }

    /// <summary>Makes the codec from the parameter, a seed and the number of warm-up steps; null where the method has no codec.</summary>
    public Func<double, long, int, Codec>? Codec { get; init; }

    /// <summary>True when what is not sent is added to what is to be sent next: error feedback.</summary>
    public bool KeepsRest { get; init; }

    /// <summary>True when only some of the values are sent, each nearly as it is.</summary>
    public bool IsSparse { get; init; }

    /// <summary>Makes what averages a vector over the ranks; unless given, two passes of the codec's payloads.</summary>
    public Func<CompressedVector, CompressedAllReduce> AllReduce { get; init; } =
        static vector => new TwoPassAllReduce(vector.Group, vector.OwnCodec(), vector.Length, vector.Spec.Method.KeepsRest);
}

/// <summary>The number in a method's text.</summary>
/// <param name="Name">What stands for it in messages.</param>
/// <param name="Range">The numbers that it may be, in words.</param>
/// <param name="Read">Reads it; null for what is no such number.</param>
internal sealed record MethodParameter(string Name, string Range, Func<string?, double?> Read)
{
    public static MethodParameter Whole(string name, int least, int most) => new(
        name, $"an integer from {least} to {most}",
        text => int.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out int value) && value >= least && value <= most
            ? value
            : null);

    public static MethodParameter Fraction(string name) => new(
        name, "a number in (0, 1]",
        static text => double.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out double value) && value is > 0 and <= 1
            ? value
            : null);
}

/// <summary>A vector that ranks average together, and how.</summary>
/// <param name="Group">The ranks.</param>
/// <param name="Spec">The method; not auto.</param>
/// <param name="Options">What else is to be done.</param>
/// <param name="Places">Where the parameters lie.</param>
/// <param name="Length">The number of values, which are the parameters' and no others.</param>
/// <param name="Index">Tells this rank's vectors apart, for other random choices.</param>
internal sealed record CompressedVector(
    ProcessGroup Group, CompressionSpec Spec, CompressionOptions Options, IReadOnlyList<ParameterPlace> Places, int Length, int Index)
{
    /// <summary>The seed of random choices that all ranks have to make alike.</summary>
    public long SharedSeed => unchecked((Options.Seed * 1_000_003) + Index);

    /// <summary>Returns a codec that makes the same random choices on every rank.</summary>
    public Codec SharedCodec() => Spec.CreateCodec(SharedSeed, Options.WarmupSteps);

    /// <summary>Returns a codec that makes other random choices on each rank.</summary>
    public Codec OwnCodec() => Spec.CreateCodec(unchecked((SharedSeed * 1_000_003) + Group.Rank + 1), Options.WarmupSteps);
}
