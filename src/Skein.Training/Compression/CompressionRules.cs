namespace Skein.Training.Compression;

/// <summary>
/// Assigns a compression method to each parameter: a default, plus overrides for parameters whose names contain a given text, for example
/// <c>topk:0.01;bias,norm=none</c>. Immutable.
/// </summary>
/// <remarks>Each method gets its own gradient buckets.</remarks>
public sealed class CompressionRules
{
    private readonly (string Text, CompressionSpec Method)[] exceptions;

    /// <summary>Creates rules from built-in or custom compression methods.</summary>
    /// <param name="common">The default method.</param>
    /// <param name="exceptions">Overrides for parameters whose names contain a text; the first match wins.</param>
    /// <exception cref="ArgumentException">An override uses <c>auto</c>, which applies only to the whole model.</exception>
    public CompressionRules(CompressionSpec common, params IEnumerable<(string Text, CompressionSpec Method)> exceptions)
    {
        ArgumentNullException.ThrowIfNull(common);
        Common = common;
        this.exceptions = [.. exceptions];
        if (this.exceptions.FirstOrDefault(static rule => rule.Method == CompressionSpec.Auto) is { Text: { } text })
        {
            throw new ArgumentException($"rule '{text}' cannot use 'auto' compression, which applies only to the whole model");
        }
    }

    /// <summary>The default method, used for parameters that match no rule.</summary>
    public CompressionSpec Common { get; }

    /// <summary>The distinct compression methods that these rules use.</summary>
    public IEnumerable<CompressionSpec> Specs => exceptions.Select(static rule => rule.Method).Prepend(Common).Distinct();

    /// <summary>Parses <c>METHOD</c> or <c>METHOD;TEXT[,TEXT…]=METHOD[;…]</c>.</summary>
    /// <exception cref="FormatException">A rule is malformed or names an unknown method.</exception>
    public static CompressionRules Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        string[] parts = text.Split(';');
        CompressionSpec common = CompressionSpec.Parse(parts[0]);
        var exceptions = new List<(string, CompressionSpec)>();
        foreach (string part in parts.Skip(1))
        {
            string[] sides = part.Split('=');
            string[] names = sides[0].Split(',');
            if (sides.Length != 2 || names.Any(string.IsNullOrWhiteSpace))
            {
                throw new FormatException(
                    $"invalid compression rule '{part}': expected TEXT=METHOD, where TEXT is part of a parameter name, for example "
                    + "bias,norm=none");
            }

            CompressionSpec method = CompressionSpec.Parse(sides[1]);
            if (method == CompressionSpec.Auto)
            {
                throw new FormatException($"compression rule '{part}' cannot use 'auto', which applies only to the whole model");
            }

            exceptions.AddRange(names.Select(name => (name, method)));
        }

        return new CompressionRules(common, exceptions);
    }

    /// <summary>Returns the method for the named parameter: that of the first matching rule, or the default.</summary>
    public CompressionSpec Of(string parameter)
    {
        ArgumentNullException.ThrowIfNull(parameter);
        foreach ((string text, CompressionSpec method) in exceptions)
        {
            if (parameter.Contains(text, StringComparison.Ordinal)) return method;
        }

        return Common;
    }

    /// <summary>Returns the rule patterns that match none of the given parameter names, to detect misspelt rules.</summary>
    public IEnumerable<string> Unmatched(IEnumerable<string> parameters)
    {
        ArgumentNullException.ThrowIfNull(parameters);
        string[] names = [.. parameters];
        return exceptions.Select(static rule => rule.Text).Where(text => !names.Any(name => name.Contains(text, StringComparison.Ordinal)));
    }

    /// <summary>Returns rules with the same overrides and another default method.</summary>
    internal CompressionRules With(CompressionSpec common) => new(common, exceptions);

    /// <summary>Formats this value in the syntax that <see cref="Parse"/> accepts.</summary>
    public override string ToString() =>
        string.Join(';', exceptions.Select(static rule => $"{rule.Text}={rule.Method}").Prepend($"{Common}"));
}
