namespace Skein.Workloads.Language.Constraints;

/// <summary>Keeps one generated text within a <see cref="Grammar"/>. Not thread-safe.</summary>
/// <param name="grammar">The allowed texts.</param>
/// <param name="spellings">The bytes of each token; none for a token that decoding leaves out.</param>
/// <param name="stopTokens">The end-of-sequence tokens.</param>
internal sealed class TokenConstraint(Grammar grammar, byte[][] spellings, IReadOnlyList<int> stopTokens)
{
    private Grammar rest = grammar;

    /// <summary>Whether the text is complete, and nothing may follow.</summary>
    public bool IsExhausted => rest == Grammar.End;

    public bool Allows(int token) => stopTokens.Contains(token) ? rest.MayEnd : Read(token) is not null;

    /// <summary>Gives the tokens that are not allowed a probability of 0. Returns whether any token is left.</summary>
    public bool Mask(Span<float> logits)
    {
        rest = rest.DropVoluntary();
        for (int token = 0; token < logits.Length; token++)
        {
            if (!Allows(token)) logits[token] = float.NegativeInfinity;
        }

        // A model that cannot write what it prefers would spend its tokens on whitespace, so that is the last resort.
        int lastBlank = -1;
        for (int token = 0; token < Math.Min(logits.Length, spellings.Length); token++)
        {
            if (float.IsNegativeInfinity(logits[token]) || !IsBlank(spellings[token])) continue;
            logits[token] = float.NegativeInfinity;
            lastBlank = token;
        }

        if (logits.ContainsAnyExcept(float.NegativeInfinity)) return true;
        if (lastBlank >= 0) logits[lastBlank] = 0;
        return lastBlank >= 0;
    }

    public void Advance(int token) => rest = Read(token) ?? Grammar.End;

    private static bool IsBlank(ReadOnlySpan<byte> text) => !text.IsEmpty && !text.ContainsAnyExcept(" \t\r\n"u8);

    private Grammar? Read(int token) => token < spellings.Length && spellings[token].Length > 0 ? rest.Read(spellings[token]) : null;
}
