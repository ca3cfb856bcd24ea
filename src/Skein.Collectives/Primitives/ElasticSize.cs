namespace Skein.Collectives;

/// <summary>The minimum and maximum number of ranks of an elastic job. Immutable.</summary>
public sealed record ElasticSize
{
    /// <summary>Creates a range of world sizes.</summary>
    /// <param name="least">The minimum number of ranks, 1 or more.</param>
    /// <param name="most">The maximum number of ranks, at least <paramref name="least"/>.</param>
    /// <exception cref="ArgumentOutOfRangeException">The range is invalid.</exception>
    public ElasticSize(int least, int most)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(least, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(most, least);
        (Least, Most) = (least, most);
    }

    /// <summary>The minimum number of ranks. With fewer, the job waits for more to join.</summary>
    public int Least { get; }

    /// <summary>The maximum number of ranks. Additional processes wait until others leave.</summary>
    public int Most { get; }

    /// <summary>
    /// The world size must be a multiple of this number, 1 or more, because that many ranks share one model replica. Leftover processes
    /// wait. Default 1.
    /// </summary>
    /// <exception cref="ArgumentOutOfRangeException">The value is less than 1.</exception>
    public int Multiple
    {
        get;
        init
        {
            ArgumentOutOfRangeException.ThrowIfLessThan(value, 1, nameof(Multiple));
            field = value;
        }
    } = 1;

    /// <summary>Parses <c>MIN:MAX</c>, for example <c>2:8</c>.</summary>
    /// <exception cref="FormatException">The text is malformed.</exception>
    public static ElasticSize Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        string[] parts = text.Split(':');
        return parts.Length == 2 && Number(parts[0]) is { } min && Number(parts[1]) is { } max && min >= 1 && max >= min
            ? new ElasticSize(min, max)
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

    /// <summary>Formats this value in the syntax that <see cref="Parse"/> accepts.</summary>
    public override string ToString() => string.Create(CultureInfo.InvariantCulture, $"{Least}:{Most}");
}
