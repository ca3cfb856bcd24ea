using Skein.Core.Compression.Codecs;
using Skein.Training.Compression;

namespace Skein.Core.Compression;

/// <summary>
/// Describes a gradient compression method: its name, its parameter and its codec. The built-in ones are the rows of <see cref="All"/>.
/// </summary>
/// <param name="Name">The method's name in <c>--compression</c>.</param>
internal sealed record CompressionMethod(string Name)
{
    private static readonly MethodParameter Ratio = MethodParameter.Fraction("RATIO");

    /// <summary>
    /// The methods of <c>--compression</c>. The help, the error messages and the common tests are derived from this list.
    /// </summary>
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
        new("powersgd") { Parameter = MethodParameter.Integer("RANK", 1, 1024), HasErrorFeedback = true, NeedsAllReduce = true },
        new("signsgd") { Codec = static (_, _, _) => new SignCodec(scaled: true), HasErrorFeedback = true },
        new("signsgd:majority") { Codec = static (_, _, _) => new SignCodec(scaled: false), NeedsAllReduce = true },
        new("auto") { NeedsAllReduce = true },
    ];

    /// <summary>All methods, as a phrase for help and messages: "none, fp16, … or auto".</summary>
    public static string Choices { get; } = ListChoices(All);

    /// <summary>The methods that compress a message to a single peer or server, as a phrase for help and messages.</summary>
    public static string PointToPointChoices { get; } = ListChoices(All.Where(static row => row.Codec is not null && !row.NeedsAllReduce));

    /// <summary>The method as a user writes it, with a placeholder for its parameter, such as <c>topk:RATIO</c>.</summary>
    public string Syntax => Parameter is null ? Name : $"{Name}:{Parameter.Name}";

    /// <summary>The numeric parameter that follows the name after a colon, as in <c>topk:0.01</c>; null for none.</summary>
    public MethodParameter? Parameter { get; init; }

    /// <summary>Creates the codec from the parameter, a seed and the number of warm-up steps; null if the method has no codec.</summary>
    public Func<double, long, int, Codec>? Codec { get; init; }

    /// <summary>Whether the compression error is added to the next vector.</summary>
    public bool HasErrorFeedback { get; init; }

    /// <summary>Whether the method sends only some of the values, each almost exactly.</summary>
    public bool IsSparse { get; init; }

    /// <summary>Whether the method is defined only for an all-reduce, so that gossip and parameter servers refuse it.</summary>
    public bool NeedsAllReduce { get; init; }

    private static string ListChoices(IEnumerable<CompressionMethod> methods)
    {
        string[] choices = [.. methods.Select(static method => method.Syntax)];
        return $"{string.Join(", ", choices[..^1])} or {choices[^1]}";
    }
}

/// <summary>The numeric parameter of a compression method.</summary>
/// <param name="Name">The parameter's placeholder in help and messages, such as <c>RATIO</c>.</param>
/// <param name="Range">A description of the valid values, for error messages.</param>
/// <param name="Read">Parses the parameter; returns null if the text is not a valid value.</param>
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
