using Skein.Core.Compression;

namespace Skein.Training.Compression;

/// <summary>
/// A compression method and its parameter, as written in <c>--compression</c>, or a custom <see cref="Codec"/>. Immutable.
/// </summary>
public sealed record CompressionSpec
{
    private static readonly string Choices = string.Join(", ", CompressionMethod.All.Select(static method => method.Syntax));

    /// <summary>Creates a compression method from a custom codec.</summary>
    /// <param name="name">The codec's name in messages and reports.</param>
    /// <param name="codec">
    /// Creates a codec from a seed. It is called several times on each rank with different seeds, and must be the same on all ranks.
    /// </param>
    /// <param name="errorFeedback">
    /// Whether the compression error is added to the next gradient (Karimireddy et al. 2019). Biased codecs need this to converge; unbiased
    /// codecs do not.
    /// </param>
    public CompressionSpec(string name, Func<long, Codec> codec, bool errorFeedback = true)
    {
        ArgumentException.ThrowIfNullOrWhiteSpace(name);
        ArgumentNullException.ThrowIfNull(codec);
        Method = new CompressionMethod(name) { Codec = (_, seed, _) => codec(seed), HasErrorFeedback = errorFeedback };
    }

    private CompressionSpec(CompressionMethod method, double parameter)
    {
        Method = method;
        Parameter = parameter;
    }

    /// <summary>No compression.</summary>
    public static CompressionSpec None { get; } = Parse("none");

    /// <summary>
    /// Selects a compression method automatically from the measured all-reduce time, and selects again when that time changes.
    /// </summary>
    public static CompressionSpec Auto { get; } = Parse("auto");

    /// <summary>The method's name without its parameter, for example <c>topk</c>.</summary>
    public string Name => Method.Name;

    /// <summary>Whether the method uses error feedback, adding the compression error to the next gradient.</summary>
    public bool HasErrorFeedback => Method.HasErrorFeedback;

    /// <summary>Whether the method sends only some of the values.</summary>
    internal bool IsSparse => Method.IsSparse;

    /// <summary>Whether the method wraps a custom codec, even one with a built-in method's name.</summary>
    internal bool IsCustom => !CompressionMethod.All.Contains(Method);

    /// <inheritdoc cref="CompressionMethod.NeedsAllReduce"/>
    internal bool NeedsAllReduce => Method.NeedsAllReduce;

    private CompressionMethod Method { get; }

    /// <summary>The method's parameter, such as top-k's ratio; 0 if it has none.</summary>
    internal double Parameter { get; }

    /// <summary>
    /// Parses a compression method as in <c>--compression</c>, such as <c>fp16</c>, <c>int8</c>, <c>topk:0.01</c> or <c>auto</c>. <c>skein
    /// train --help</c> lists all methods, and so does the error for an unknown one.
    /// </summary>
    /// <exception cref="FormatException">The method is unknown, or its parameter is out of range.</exception>
    public static CompressionSpec Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        string[] parts = text.Split(':', 2);
        // The name of a method without a parameter may itself contain a colon.
        CompressionMethod method = CompressionMethod.All.FirstOrDefault(row => row.Name == (row.Parameter is null ? text : parts[0]))
            ?? throw new FormatException($"unknown compression '{text}'; choose one of: {Choices}");
        if (method.Parameter is not { } parameter) return new CompressionSpec(method, 0);
        double value = parameter.Read(parts.ElementAtOrDefault(1))
            ?? throw new FormatException($"compression '{text}': {parameter.Name} must be {parameter.Range}");
        return new CompressionSpec(method, value);
    }

    /// <summary>Creates a codec for this method, for use in a custom communication protocol.</summary>
    /// <param name="seed">The seed for randomized compression methods.</param>
    /// <exception cref="NotSupportedException">
    /// The method has no codec: <c>none</c>, <c>auto</c>, or PowerSGD, which needs two all-reduces.
    /// </exception>
    public Codec CreateCodec(long seed) => CreateCodec(seed, warmupSteps: 0);

    /// <summary>Formats this value in the syntax that <see cref="Parse"/> accepts.</summary>
    public override string ToString() =>
        Method.Parameter is null ? Name : string.Create(CultureInfo.InvariantCulture, $"{Name}:{Parameter}");

    /// <summary>Creates a codec whose sparsity rises over its first <paramref name="warmupSteps"/> payloads, if it is top-k.</summary>
    internal Codec CreateCodec(long seed, int warmupSteps) => Method.Codec?.Invoke(Parameter, seed, warmupSteps)
        ?? throw new NotSupportedException(
            $"compression {this} cannot encode individual messages: choose {CompressionMethod.PointToPointChoices}");
}
