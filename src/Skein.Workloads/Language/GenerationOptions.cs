namespace Skein.Workloads.Language;

/// <summary>The way in which a language model continues a text. Immutable.</summary>
public sealed record GenerationOptions
{
    /// <summary>The most tokens at a time.</summary>
    public const int MostTokens = 1_000_000;

    /// <summary>The number of tokens to add, from 1 to <see cref="MostTokens"/>. Default 200.</summary>
    public int Tokens { get; init; } = 200;

    /// <summary>
    /// The divisor of logits: below 1 likely tokens become likelier, above 1 all come closer. 0 always takes the likeliest.
    /// Default 0.8.
    /// </summary>
    public double Temperature { get; init; } = 0.8;

    /// <summary>Only so many of the likeliest tokens are drawn from, 1 or more. Null: all.</summary>
    public int? TopK { get; init; }

    /// <summary>
    /// Only the likeliest tokens are drawn from that together have this probability, above 0 to 1 (Holtzman et al. 2020, "The curious
    /// case of
    /// neural text degeneration"). Null: all. Applies to what <see cref="TopK"/> leaves.
    /// </summary>
    public double? TopP { get; init; }

    /// <summary>The same seed, model and prompt give the same text. 0 or more.</summary>
    public long Seed { get; init; }

    /// <exception cref="ArgumentException">Something is out of range.</exception>
    public void Validate()
    {
        if (Tokens is < 1 or > MostTokens)
        {
            throw new ArgumentException($"cannot generate {Tokens} tokens: the number must be from 1 to {MostTokens}");
        }

        if (!(Temperature >= 0) || !double.IsFinite(Temperature))
        {
            throw new ArgumentException($"the temperature is {Temperature}: it must be at least 0");
        }

        if (TopK < 1) throw new ArgumentException($"top-k is {TopK}: it must be at least 1");
        if (TopP is { } part && !(part is > 0 and <= 1))
        {
            throw new ArgumentException($"top-p is {part}: it must be greater than 0 and at most 1");
        }

        if (Seed < 0) throw new ArgumentException($"the seed is {Seed}: it must be at least 0");
    }
}
