using System.Globalization;

namespace Skein.Jobs.Tuning.Space;

/// <summary>
/// One parameter of a search space. Samplers see every dimension as the interval from 0 to 1, on which the prior is uniform. A value is a
/// double, a long, a bool or a string.
/// </summary>
internal abstract record Dimension(string Name)
{
    /// <summary>The number of values; null for a continuous range.</summary>
    public abstract long? Count { get; }

    /// <summary>The values that a validity check must cover: the bounds, or all choices.</summary>
    public virtual IEnumerable<object> Extremes => [At(0), At(1)];

    public abstract object At(double position);

    public abstract double PositionOf(object value);

    /// <summary>Returns this dimension's value that equals a stored one, which may have lost its type; null if there is none.</summary>
    public virtual object? Find(object value) => At(PositionOf(value)) is var own && Text(own) == Text(value) ? own : null;

    /// <summary>Returns the position of the value with the given index, from 0 to <see cref="Count"/> - 1.</summary>
    public virtual double PositionOfIndex(long index) => (index + 0.5) / Count!.Value;

    /// <summary>Returns a value as it is written on a command line.</summary>
    public static string Text(object value) =>
        value is bool flag ? flag ? "true" : "false" : Convert.ToString(value, CultureInfo.InvariantCulture)!;

    protected static double Number(object value) => Convert.ToDouble(value, CultureInfo.InvariantCulture);

    protected long IndexAt(double position) => Math.Clamp((long)(position * Count!.Value), 0, Count.Value - 1);
}

/// <summary>Real numbers on a linear or logarithmic scale: all of them, or a number of evenly spaced points.</summary>
internal sealed record RealDimension(string Name, double Low, double High, bool IsLog, long? Points) : Dimension(Name)
{
    public override long? Count => Points;

    public override object At(double position)
    {
        if (Points is { } points) position = IndexAt(position) / (points - 1.0);
        if (position is <= 0 or >= 1) return position <= 0 ? Low : High;
        double value = IsLog ? Math.Exp(double.Lerp(Math.Log(Low), Math.Log(High), position)) : double.Lerp(Low, High, position);
        // Short enough to retype, and still a hundred-thousandth of the range.
        int digits = 6 + (int)Math.Clamp(Math.Log10(Math.Abs(value) / (High - Low)), 0, 11);
        return Math.Clamp(Number(value.ToString($"G{digits}", CultureInfo.InvariantCulture)), Low, High);
    }

    public override double PositionOf(object value)
    {
        double position = IsLog
            ? (Math.Log(Number(value)) - Math.Log(Low)) / (Math.Log(High) - Math.Log(Low))
            : (Number(value) - Low) / (High - Low);
        return Points is { } points ? PositionOfIndex((long)Math.Round(position * (points - 1))) : position;
    }

    public override object? Find(object value) => Number(value) is var number && number >= Low && number <= High ? number : null;

    public override string ToString() => $"{(IsLog ? "log" : "uniform")}({Text(Low)},{Text(High)}{(Points is null ? "" : $",{Points}")})";
}

/// <summary>Whole numbers from a lower bound in equal steps. On a logarithmic scale, the step is 1.</summary>
internal sealed record IntegerDimension(string Name, long Low, long High, long Step, bool IsLog) : Dimension(Name)
{
    public override long? Count => ((High - Low) / Step) + 1;

    // Each bound gets the whole interval that rounds to it.
    private double LogWidth => Math.Log((High + 0.5) / (Low - 0.5));

    public override object At(double position) => IsLog
        ? Math.Clamp((long)Math.Round((Low - 0.5) * Math.Exp(position * LogWidth)), Low, High)
        : Low + (Step * IndexAt(position));

    public override double PositionOf(object value) => PositionOfIndex(((long)Number(value) - Low) / Step);

    public override double PositionOfIndex(long index) =>
        IsLog ? Math.Log((Low + index) / (Low - 0.5)) / LogWidth : base.PositionOfIndex(index);

    public override string ToString() => $"{(IsLog ? "logint" : "int")}({Text(Low)},{Text(High)}{(Step == 1 ? "" : $",{Step}")})";
}

/// <summary>A list of distinct values without an order.</summary>
internal sealed record ChoiceDimension(string Name, IReadOnlyList<object> Values) : Dimension(Name)
{
    public override long? Count => Values.Count;

    public override IEnumerable<object> Extremes => Values;

    public override object At(double position) => Values[(int)IndexAt(position)];

    // By text, because JSON does not keep the difference between 1 and 1.0.
    public override double PositionOf(object value) => PositionOfIndex(Values.TakeWhile(known => Text(known) != Text(value)).Count());

    public override string ToString() => $"choice({string.Join(',', Values.Select(Quoted))})";

    private static string Quoted(object value) =>
        value is not string text || (SpaceParser.IsPlain(text) && SpaceParser.Literal(text) is string) ? Text(value)
        : text.Contains('\'', StringComparison.Ordinal) ? $"\"{text}\"" : $"'{text}'";
}
