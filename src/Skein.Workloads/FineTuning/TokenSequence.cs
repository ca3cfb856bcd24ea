using System.Collections;
using Skein.Core.Numerics;
using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.FineTuning;

/// <summary>Tokens, of which each but the first is predicted from those before it.</summary>
/// <param name="Tokens">The token ids.</param>
/// <param name="IsLearned">Which tokens count in the loss; null for all.</param>
internal sealed record TokenSequence(int[] Tokens, BitArray? IsLearned)
{
    public int LearnedTokens => IsLearned is { } marks
        ? Enumerable.Range(1, Math.Max(0, Tokens.Length - 1)).Count(at => marks[at])
        : Math.Max(0, Tokens.Length - 1);

    /// <summary>Returns the token id of one of the <see cref="ToValues"/>.</summary>
    public static int DecodeToken(int value) => value < 0 ? ~value : value;

    /// <summary>Returns the tokens as a corpus stores them: the complement marks a token that is not learned.</summary>
    public int[] ToValues() => IsLearned is { } marks ? [.. Tokens.Select((token, at) => marks[at] ? token : ~token)] : Tokens;

    /// <summary>
    /// Writes a row as one or more sequences of at most a context and one token. Consecutive ones share a token, so that every token but
    /// the first is predicted once.
    /// </summary>
    public void Write(CorpusWriter writer, int context, ulong group)
    {
        ulong hash = Tokens.Aggregate(0UL, static (sum, token) => SplitMix64.Hash(sum + (ulong)token + 1)) | 1;
        for (int start = 0; start == 0 || start < Tokens.Length - 1; start += context)
        {
            TokenSequence window = this with { Tokens = Tokens[start..Math.Min(Tokens.Length, start + context + 1)] };
            int learned = window.LearnedTokens;
            uint checksum = CorpusSplit.ComputeChecksum(window.Tokens, learned);
            var record = new TokenRecord(window.Tokens.Length, learned, checksum, RowHash: start == 0 ? hash : 0, group);
            writer.AddSequence(window.ToValues(), learned, record);
        }
    }
}
