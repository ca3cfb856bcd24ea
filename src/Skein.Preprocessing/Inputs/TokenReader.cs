using System.Buffers;
using System.Text;

namespace Skein.Preprocessing.Inputs;

/// <summary>Enumerates the tokens of a text or a sequence without allocating.</summary>
internal ref struct TokenReader(ReadOnlySpan<char> text, bool isText, Span<char> buffer)
{
    public const int LongestToken = 32;

    /// <summary>The ids of an unknown token and of the first token of a vocabulary. 0 is padding.</summary>
    public const int UnknownId = 1, FirstId = 2;

    private readonly Span<char> buffer = buffer;
    private ReadOnlySpan<char> rest = text;
    private int length;

    public readonly ReadOnlySpan<char> Current => buffer[..length];

    /// <summary>The current token in its own letter case.</summary>
    public ReadOnlySpan<char> Written { get; private set; }

    /// <summary>Looks the current token up. A letter of a sequence keeps its case if the vocabulary has it, as for SMILES.</summary>
    public readonly bool TryFind(Dictionary<string, int>.AlternateLookup<ReadOnlySpan<char>> vocabulary, out int id) =>
        (!isText && vocabulary.TryGetValue(Written, out id)) || vocabulary.TryGetValue(Current, out id);

    public readonly bool TryFind(Dictionary<string, int> vocabulary, out int id) =>
        TryFind(vocabulary.GetAlternateLookup<ReadOnlySpan<char>>(), out id);

    public bool MoveNext()
    {
        rest = rest.TrimStart();
        if (rest.IsEmpty) return false;
        Rune.DecodeFromUtf16(rest, out Rune first, out int end);
        if (isText && JoinsWord(first))
        {
            while (Rune.DecodeFromUtf16(rest[end..], out Rune next, out int units) == OperationStatus.Done && JoinsWord(next))
            {
                end += units;
            }
        }

        // A lone surrogate could not be stored in JSON.
        ReadOnlySpan<char> token = first == Rune.ReplacementChar ? "\uFFFD" : rest[..Math.Min(end, LongestToken)];
        if (char.IsHighSurrogate(token[^1])) token = token[..^1];
        length = isText ? token.ToLowerInvariant(buffer) : token.ToUpperInvariant(buffer);
        Written = token;
        rest = rest[end..];
        return true;
    }

    private static bool JoinsWord(Rune character)
    {
        bool hasNoSpaces = character.Value is (>= 0x0E00 and <= 0x0EFF) or (>= 0x1000 and <= 0x109F) or (>= 0x1780 and <= 0x17FF)
            or (>= 0x3040 and <= 0x9FFF) or (>= 0x20000 and <= 0x3FFFF);
        return !hasNoSpaces && (Rune.IsLetterOrDigit(character)
            || Rune.GetUnicodeCategory(character) is UnicodeCategory.NonSpacingMark or UnicodeCategory.SpacingCombiningMark);
    }
}
