using System.Globalization;

namespace Skein.Collectives;

/// <summary>The number of ranks that an elastic job may have: it goes on with whoever is there. Immutable.</summary>
public sealed record ElasticSize
{
    /// <summary>A range of numbers of ranks.</summary>
    /// <param name="least">Fewer wait for others to come, 1 or more.</param>
    /// <param name="most">More wait until others leave, at least <paramref name="least"/>.</param>
    /// <exception cref="ArgumentOutOfRangeException">They are no range.</exception>
    public ElasticSize(int least, int most)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(least, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(most, least);
        (Least, Most) = (least, most);
    }

    /// <summary>Fewer ranks wait for others to come.</summary>
    public int Least { get; }

    /// <summary>More processes than these wait until others leave.</summary>
    public int Most { get; }

    /// <summary>
    /// The number of ranks that come and go together, 1 or more, since they share a model; the rest wait for more to come. Default 1.
    /// </summary>
    /// <exception cref="ArgumentOutOfRangeException">It is below 1.</exception>
    public int Multiple
    {
        get;
        init
        {
            ArgumentOutOfRangeException.ThrowIfLessThan(value, 1, nameof(Multiple));
            field = value;
        }
    } = 1;

    /// <summary>Reads <c>LEAST:MOST</c>, as in <c>2:8</c>.</summary>
    /// <exception cref="FormatException">It is no range; says what to write.</exception>
    public static ElasticSize Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        string[] parts = text.Split(':');
        return parts.Length == 2 && Number(parts[0]) is { } least && Number(parts[1]) is { } most && least >= 1 && most >= least
            ? new ElasticSize(least, most)
            : throw new FormatException($"invalid elastic size '{text}': expected MIN:MAX workers, for example 2:8");

        static int? Number(string text) =>
            int.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out int number) ? number : null;
    }

    /// <summary>Returns how many of so many processes become ranks; 0 while they are too few.</summary>
    internal int RanksOf(int processes)
    {
        int ranks = Math.Min(processes, Most) / Multiple * Multiple;
        return ranks >= Least ? ranks : 0;
    }

    /// <summary>The text that <see cref="Parse"/> reads.</summary>
    public override string ToString() => string.Create(CultureInfo.InvariantCulture, $"{Least}:{Most}");
}
