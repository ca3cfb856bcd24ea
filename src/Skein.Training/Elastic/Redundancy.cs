using System.Globalization;

namespace Skein.Training.Elastic;

/// <summary>
/// Mirrors each rank's state into other ranks' memory, so that failed ranks are rebuilt without storage. Immutable; the same on every rank.
/// </summary>
public sealed record Redundancy
{
    private const string ParityName = "parity";

    /// <summary>Creates settings that survive a number of simultaneous rank failures.</summary>
    /// <param name="losses">1 or more; capped at the world size minus one.</param>
    /// <param name="useParity">See <see cref="UseParity"/>.</param>
    public Redundancy(int losses, bool useParity = false)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(losses, 1);
        (Losses, UseParity) = (losses, useParity);
    }

    /// <summary>The number of ranks that may fail at once.</summary>
    public int Losses { get; }

    /// <summary>
    /// Whether ranks keep Reed-Solomon parity instead of copies. Surviving R failures among N ranks then takes R / (N - R) times a rank's
    /// state instead of R times, for the same traffic and some computation.
    /// </summary>
    public bool UseParity { get; }

    /// <summary>
    /// The steps between mirrors, 1 or more, and so the most that a failure repeats. Null (the default) picks an interval that costs about
    /// 2% of the time.
    /// </summary>
    public int? EverySteps
    {
        get;
        init
        {
            if (value is { } steps) ArgumentOutOfRangeException.ThrowIfLessThan(steps, 1);
            field = value;
        }
    }

    /// <summary>Parses the value of <c>--redundancy</c>: a number of failures, optionally followed by <c>:parity</c>.</summary>
    /// <exception cref="FormatException">It is something else.</exception>
    public static Redundancy Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        string[] parts = text.Split(':', 2);
        return int.TryParse(parts[0], NumberStyles.None, CultureInfo.InvariantCulture, out int losses) && losses > 0
            && (parts.Length == 1 || parts[1] == ParityName)
            ? new Redundancy(losses, parts.Length == 2)
            : throw new FormatException(
                $"the redundancy is '{text}': expected the number of simultaneous rank failures to survive, as in 1 or 2:{ParityName}");
    }

    /// <summary>Returns the text that <see cref="Parse"/> reads.</summary>
    public override string ToString() => UseParity ? $"{Losses}:{ParityName}" : $"{Losses}";
}
