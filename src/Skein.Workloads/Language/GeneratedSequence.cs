using Skein.Core.Numerics;
using Skein.Workloads.Language.Constraints;

namespace Skein.Workloads.Language;

/// <summary>One text while it is generated: its tokens, its random numbers and its end. Not thread-safe.</summary>
internal sealed class GeneratedSequence
{
    private readonly List<int> tokens;
    private readonly GenerationOptions options;
    private readonly TextTokenizer tokenizer;
    private SplitMix64 random;

    // The tokens of the last piece that was taken.
    private int pieceStart, pieceEnd;

    /// <param name="prompt">One or more tokens.</param>
    /// <param name="options">Valid options.</param>
    /// <param name="tokenizer">Decodes the text.</param>
    /// <param name="stream">Selects one of the seed's sequences of random numbers.</param>
    public GeneratedSequence(IReadOnlyList<int> prompt, GenerationOptions options, TextTokenizer tokenizer, long stream)
    {
        tokens = [.. prompt];
        this.options = options;
        this.tokenizer = tokenizer;
        random = new(options.Seed, stream);
        PromptTokens = prompt.Count;
        pieceEnd = prompt.Count;
    }

    /// <summary>The prompt and the new tokens, without an end-of-sequence token.</summary>
    public IReadOnlyList<int> Tokens => tokens;

    public int PromptTokens { get; }

    /// <summary>The length that the text can reach.</summary>
    public int MaxTokens => PromptTokens + options.Tokens;

    /// <summary>The number of generated tokens, including an end-of-sequence token.</summary>
    public int NewTokens { get; private set; }

    /// <summary>Whether the model has chosen an end-of-sequence token, or its constraint allows no more text.</summary>
    public bool HasStopped { get; private set; }

    public bool IsFinished => HasStopped || NewTokens == options.Tokens;

    /// <summary>Restricts the new tokens; null allows all.</summary>
    public TokenConstraint? Constraint { get; init; }

    /// <summary>Returns whether the latest token was chosen from a text that is longer than a model's context.</summary>
    public bool HasOutgrown(int context) => NewTokens > 0 && PromptTokens + NewTokens - 1 > context;

    /// <summary>Chooses the next token. It may change the logits.</summary>
    public void Append(Span<float> logits)
    {
        if (options.RepetitionPenalty != 1) TokenSampler.Penalize(logits, tokens, (float)options.RepetitionPenalty);
        int token = TokenSampler.Choose(logits, options, random.NextDouble());
        // Drawing again from the allowed tokens alone saves checking the whole vocabulary at most steps.
        if (Constraint?.Allows(token) == false)
        {
            HasStopped = !Constraint.Mask(logits);
            if (HasStopped) return;
            token = TokenSampler.Choose(logits, options, random.NextDouble());
        }

        NewTokens++;
        HasStopped = options.StopTokens.Contains(token);
        if (HasStopped) return;
        tokens.Add(token);
        Constraint?.Advance(token);
        HasStopped = Constraint?.IsExhausted == true;
    }

    /// <summary>Returns the new text.</summary>
    public string Decode() => tokenizer.Continuation(tokens, PromptTokens);

    /// <summary>Returns the text since the last piece, or an empty text while it ends inside a character.</summary>
    public string TakePiece()
    {
        if (pieceEnd == tokens.Count) return "";
        // New tokens are decoded together with the previous piece, on which their leading space depends.
        string piece = tokenizer.Continuation(tokens[pieceStart..], pieceEnd - pieceStart);
        if (piece.Length == 0 || (piece[^1] == '\uFFFD' && !IsFinished)) return "";
        pieceStart = pieceEnd;
        pieceEnd = tokens.Count;
        return piece;
    }
}
