using Skein.Jobs.Tuning.Space;

namespace Skein.Jobs.Tuning;

/// <summary>The parameters that a <see cref="Study"/> searches, each with its range. Immutable.</summary>
public sealed class SearchSpace
{
    private SearchSpace(IReadOnlyList<Dimension> dimensions) => Dimensions = dimensions;

    /// <summary>The parameters' names, in the order in which they were written.</summary>
    public IReadOnlyList<string> Names => [.. Dimensions.Select(static dimension => dimension.Name)];

    internal IReadOnlyList<Dimension> Dimensions { get; }

    /// <summary>Parses text such as <c>learning-rate=log(1e-4,1e-1) batch-size=choice(32,64)</c>.</summary>
    /// <param name="text">
    /// Up to 64 entries <c>NAME=RANGE</c>. A range is <c>uniform(LOW,HIGH)</c>, <c>log(LOW,HIGH)</c>, <c>int(LOW,HIGH)</c>,
    /// <c>int(LOW,HIGH,STEP)</c>, <c>logint(LOW,HIGH)</c> or <c>choice(A,B,…)</c>. Bounds are inclusive. A third argument of <c>uniform</c>
    /// or <c>log</c> selects that many evenly spaced points. Quote a choice that contains a comma or a parenthesis.
    /// </param>
    /// <exception cref="UsageException">The text is malformed; the message names the entry.</exception>
    public static SearchSpace Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        return new(SpaceParser.Parse(text));
    }

    /// <summary>Returns the space in a normal form of the syntax that <see cref="Parse"/> reads.</summary>
    public override string ToString() => string.Join(' ', Dimensions.Select(static dimension => $"{dimension.Name}={dimension}"));

    internal SearchSpace Select(Func<Dimension, Dimension> change) => new([.. Dimensions.Select(change)]);

    /// <summary>Returns the parameters at a point of the unit cube.</summary>
    internal IReadOnlyDictionary<string, object> At(IEnumerable<double> point) => new OrderedDictionary<string, object>(
        Dimensions.Zip(point, static (dimension, position) => KeyValuePair.Create(dimension.Name, dimension.At(position))));

    /// <summary>The inverse of <see cref="At"/>.</summary>
    internal double[] PointOf(IReadOnlyDictionary<string, object> parameters) =>
        [.. Dimensions.Select(dimension => dimension.PositionOf(parameters[dimension.Name]))];
}
