namespace Skein.Workloads.Language;

/// <summary>Sampling settings for text generation. Immutable.</summary>
public sealed record GenerationOptions
{
    /// <summary>The maximum number of tokens that one call can generate.</summary>
    public const int MostTokens = 1_000_000;

    /// <summary>The number of tokens to add, from 1 to <see cref="MostTokens"/>. Default 200.</summary>
    public int Tokens { get; init; } = 200;

    /// <summary>The sampling temperature, by which logits are divided. 0 is greedy decoding. Default 0.8.</summary>
    public double Temperature { get; init; } = 0.8;

    /// <summary>Samples only from this many most likely tokens, 1 or more. Null means all tokens.</summary>
    public int? TopK { get; init; }

    /// <summary>
    /// Nucleus sampling: samples only from the most likely tokens whose probabilities add up to this value, in (0, 1] (Holtzman et al.
    /// 2020, "The curious case of neural text degeneration"). Applied after <see cref="TopK"/>. Null means all tokens.
    /// </summary>
    public double? TopP { get; init; }

    /// <summary>
    /// Samples only from the tokens that have at least this share of the most likely one's probability, from 0 (the default) to 1 (Nguyen
    /// et al. 2024, "Turning up the heat"). Applied after <see cref="TopP"/>.
    /// </summary>
    public double MinP { get; init; }

    /// <summary>The sampling seed, 0 or more. The same seed, model and prompt give the same text.</summary>
    public long Seed { get; init; }

    /// <summary>
    /// Divides the positive logits of tokens that the text already has, and multiplies their negative ones (Keskar et al. 2019, "CTRL").
    /// Greater than 0; the default, 1, changes nothing.
    /// </summary>
    public double RepetitionPenalty { get; init; } = 1;

    /// <summary>The end-of-sequence tokens: a text ends before the first of them. Default: none.</summary>
    public IReadOnlyList<int> StopTokens { get; init; } = [];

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

        if (MinP is not (>= 0 and <= 1)) throw new ArgumentException($"min-p is {MinP}: it must be from 0 to 1");
        if (!(RepetitionPenalty > 0) || !double.IsFinite(RepetitionPenalty))
        {
            throw new ArgumentException($"the repetition penalty is {RepetitionPenalty}: it must be greater than 0");
        }

        if (Seed < 0) throw new ArgumentException($"the seed is {Seed}: it must be at least 0");
    }

    /// <summary>Returns a model's settings with those that a user has given. Asking for top-k or top-p turns sampling on.</summary>
    internal GenerationOptions Override(int? tokens, double? temperature, int? topK, double? topP, long seed) => this with
    {
        Tokens = tokens ?? Tokens,
        Temperature = temperature ?? (Temperature == 0 && (topK is not null || topP is not null) ? 1 : Temperature),
        TopK = topK ?? TopK,
        TopP = topP ?? TopP,
        Seed = seed,
    };
}
