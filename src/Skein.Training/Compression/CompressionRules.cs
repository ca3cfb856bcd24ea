namespace Skein.Training.Compression;

/// <summary>
/// The compression method of each parameter, for example <c>topk:0.01;bias,norm=none</c>: one for all, then others for parameters whose
/// names contain a text. Immutable.
/// </summary>
public sealed class CompressionRules
{
    private readonly (string Text, CompressionSpec Method)[] exceptions;

    /// <summary>Makes rules from methods, a program's own among them.</summary>
    /// <param name="common">The method of parameters that no exception names.</param>
    /// <param name="exceptions">Others, for parameters whose names contain a text; the first that fits wins.</param>
    /// <exception cref="ArgumentException">An exception's method is auto, which is for all parameters together.</exception>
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

    /// <summary>The method of parameters that no rule names.</summary>
    public CompressionSpec Common { get; }

    /// <summary>All methods that occur.</summary>
    public IEnumerable<CompressionSpec> Specs => exceptions.Select(static rule => rule.Method).Prepend(Common).Distinct();

    /// <summary>Reads METHOD, or METHOD;TEXT[,TEXT…]=METHOD[;…].</summary>
    /// <exception cref="FormatException">A rule has no such form, or an unknown method; names it.</exception>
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

    /// <summary>Returns the method of the parameter of this name: by the first rule with a text that occurs in it.</summary>
    public CompressionSpec Of(string parameter)
    {
        ArgumentNullException.ThrowIfNull(parameter);
        foreach ((string text, CompressionSpec method) in exceptions)
        {
            if (parameter.Contains(text, StringComparison.Ordinal)) return method;
        }

        return Common;
    }

    /// <summary>
    /// Returns the rules' texts that occur in none of these names. A misspelt rule does nothing, which nobody would notice.
    /// </summary>
    public IEnumerable<string> Unmatched(IEnumerable<string> parameters)
    {
        ArgumentNullException.ThrowIfNull(parameters);
        string[] names = [.. parameters];
        return exceptions.Select(static rule => rule.Text).Where(text => !names.Any(name => name.Contains(text, StringComparison.Ordinal)));
    }

    /// <summary>Returns the same exceptions with another method for all other parameters.</summary>
    internal CompressionRules With(CompressionSpec common) => new(common, exceptions);

    /// <summary>Returns the text that <see cref="Parse"/> reads.</summary>
    public override string ToString() =>
        string.Join(';', exceptions.Select(static rule => $"{rule.Text}={rule.Method}").Prepend($"{Common}"));
}
