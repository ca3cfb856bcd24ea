namespace Skein.Workloads.Language;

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
        for (int token = 0; token < logits.Length; token++)
        {
            if (!Allows(token)) logits[token] = float.NegativeInfinity;
        }

        return logits.ContainsAnyExcept(float.NegativeInfinity);
    }

    public void Advance(int token) => rest = Read(token) ?? Grammar.End;

    private Grammar? Read(int token) => token < spellings.Length && spellings[token].Length > 0 ? rest.Read(spellings[token]) : null;
}
