using System.Runtime.CompilerServices;
using Skein.Core.Numerics;

namespace Skein.Workloads.Language.Splitting;

/// <summary>Describes the start of some tokens.</summary>
/// <param name="Tokens">The number of tokens that were read.</param>
/// <param name="Letters">The number of their characters, without whitespace.</param>
/// <param name="Hash">A hash of those characters.</param>
internal readonly record struct Spelled(int Tokens, int Letters, ulong Hash);

/// <summary>
/// Hashes tokens by the characters that they spell. Whitespace and special tokens do not count, so a copy has the same hash with other
/// line ends, and at the start of a file as within one. Not thread-safe.
/// </summary>
internal sealed class TokenSpelling(TextTokenizer tokenizer)
{
    // The hash is a polynomial in this number, so it does not depend on where the tokens divide the characters.
    private const ulong Base = 0x9E3779B97F4A7C15;

    private readonly Token[] known = new Token[tokenizer.Vocabulary];

    /// <summary>Reads tokens until they have so many letters, and the blank tokens after them.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public Spelled Read(ReadOnlySpan<int> tokens, int enoughLetters, bool stopsAtLineEnd)
    {
        ulong hash = 0;
        int letters = 0;
        int count = 0;
        while (count < tokens.Length)
        {
            ref Token token = ref known[tokens[count]];
            if (token.Power == 0) token = Spell(tokens[count]);
            if (letters >= enoughLetters && token.Letters > 0) break;
            hash = (hash * token.Power) + token.Hash;
            letters += token.Letters;
            count++;
            if (stopsAtLineEnd && token.EndsLine) break;
        }

        return new(count, letters, SplitMix64.Hash(hash));
    }

    private Token Spell(int id)
    {
        string text = tokenizer.Continuation([id], promptLength: 0);
        var token = new Token(Hash: 0, Power: 1, Letters: 0, EndsLine: text.AsSpan().ContainsAny('\n', '\r'));
        foreach (char letter in text.Where(static letter => !char.IsWhiteSpace(letter)))
        {
            // A token may be only some bytes of a character.
            ulong value = letter == '\uFFFD' ? letter + (ulong)id : letter;
            token = token with { Hash = (token.Hash * Base) + value, Power = token.Power * Base, Letters = token.Letters + 1 };
        }

        return token;
    }

    private readonly record struct Token(ulong Hash, ulong Power, int Letters, bool EndsLine);
}
