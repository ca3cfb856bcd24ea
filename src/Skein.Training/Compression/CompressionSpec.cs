using System.Globalization;

namespace Skein.Training.Compression;

/// <summary>
/// A compression method with its number, as written in <c>--compression</c>, or a program's own <see cref="Codec"/>. Immutable.
/// </summary>
public sealed record CompressionSpec
{
    private static readonly string Choices = string.Join(", ", CompressionMethod.All.Select(
        static method => method.Parameter is { } parameter ? $"{method.Name}:{parameter.Name}" : method.Name));

    /// <summary>Compresses by a program's own codec.</summary>
    /// <param name="name">The codec's name in messages and reports.</param>
    /// <param name="codec">
    /// Makes a codec from a seed; it is called several times on every rank, with another seed each time. All ranks give the same.
    /// </param>
    /// <param name="errorFeedback">
    /// Whether what the codec loses is added to what it encodes next (Karimireddy et al. 2019), without which training with a biased
    /// codec does not converge. Unbiased codecs can do without.
    /// </param>
    public CompressionSpec(string name, Func<long, Codec> codec, bool errorFeedback = true)
    {
        ArgumentException.ThrowIfNullOrWhiteSpace(name);
        ArgumentNullException.ThrowIfNull(codec);
        Method = new CompressionMethod(name) { Codec = (_, seed, _) => codec(seed), KeepsRest = errorFeedback };
    }

    private CompressionSpec(CompressionMethod method, double parameter)
    {
        Method = method;
        Parameter = parameter;
    }

    /// <summary>Nothing is compressed.</summary>
    public static CompressionSpec None { get; } = Parse("none");

    /// <summary>One of the others, chosen by the time that an average takes on this network, and again when that has changed.</summary>
    public static CompressionSpec Auto { get; } = Parse("auto");

    /// <summary>The method's name without its number, for example <c>topk</c>.</summary>
    public string Name => Method.Name;

    /// <summary>True if what is lost is added to what is sent next, without which training does not converge.</summary>
    public bool HasErrorFeedback => Method.KeepsRest;

    internal CompressionMethod Method { get; }

    /// <summary>The method's number; 0 where it has none.</summary>
    internal double Parameter { get; }

    /// <summary>
    /// Reads a method and its number: <c>none</c>, <c>fp16</c>, <c>bf16</c>, <c>int8</c>, <c>qsgd:BITS</c>, <c>topk:RATIO</c>,
    /// <c>randomk:RATIO</c>, <c>powersgd:RANK</c>, <c>signsgd</c>, <c>signsgd:majority</c> or <c>auto</c>.
    /// </summary>
    /// <exception cref="FormatException">It is none of them, or its number is out of range; says which.</exception>
    public static CompressionSpec Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        string[] parts = text.Split(':', 2);
        CompressionMethod method = CompressionMethod.All.FirstOrDefault(one => one.Name == (one.Parameter is null ? text : parts[0]))
            ?? throw new FormatException($"unknown compression '{text}'; choose one of: {Choices}");
        if (method.Parameter is not { } parameter) return new CompressionSpec(method, 0);
        double value = parameter.Read(parts.ElementAtOrDefault(1))
            ?? throw new FormatException($"compression '{text}': {parameter.Name} must be {parameter.Range}");
        return new CompressionSpec(method, value);
    }

    /// <summary>Makes a codec of this method, for a program's own protocol.</summary>
    /// <param name="seed">Where random choices come from.</param>
    /// <exception cref="NotSupportedException">The method has none: none, PowerSGD (which takes two all-reduces) and auto.</exception>
    public Codec CreateCodec(long seed) => CreateCodec(seed, warmupSteps: 0);

    /// <summary>Returns the text that <see cref="Parse"/> reads.</summary>
    public override string ToString() =>
        Method.Parameter is null ? Name : string.Create(CultureInfo.InvariantCulture, $"{Name}:{Parameter}");

    internal Codec CreateCodec(long seed, int warmupSteps) => Method.Codec?.Invoke(Parameter, seed, warmupSteps)
        ?? throw new NotSupportedException(
            $"compression {this} cannot encode individual messages: choose fp16, bf16, int8, qsgd, topk, randomk or signsgd");
}
