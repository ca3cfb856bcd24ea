using System.Buffers;
using System.Globalization;
using System.Text;

namespace Skein.Data.Preprocessing;

/// <summary>
/// Encodes a string as <see cref="Length"/> token ids: the index in <see cref="Vocabulary"/> plus <see cref="FirstId"/>, 1 for an unknown
/// token, and 0 for padding at the end. Further tokens are cut off, and a missing value is all padding.
/// </summary>
public abstract class TokenEncoder : ColumnEncoder
{
    /// <summary>The id of the first token of the vocabulary.</summary>
    public const int FirstId = 2;

    /// <summary>The largest <see cref="Length"/>.</summary>
    internal const int LongestInput = 4096;

    private readonly Dictionary<string, int> ids = new(StringComparer.Ordinal);

    private protected TokenEncoder() { }

    /// <summary>The number of ids per row, from 1 to 4,096.</summary>
    public required int Length { get; init; }

    /// <summary>The known tokens.</summary>
    public required IReadOnlyList<string> Vocabulary
    {
        get;
        init
        {
            ArgumentNullException.ThrowIfNull(value);
            field = value;
            foreach (string token in value) ids.Add(token, ids.Count + FirstId);
        }
    }

    /// <summary>Returns the <see cref="Length"/> ids of a string; null is missing.</summary>
    public long[] Tokenize(string? text)
    {
        var features = new float[Length];
        Encode(text, features);
        return Array.ConvertAll(features, static id => (long)id);
    }

    internal override void Encode(Column column, Span<float> features, int stride)
    {
        ReadOnlySpan<string?> values = column.Texts;
        for (int row = 0; row < values.Length; row++) Encode(values[row], features.Slice(row * stride, Length));
    }

    internal override bool IsValid() => Length is >= 1 and <= LongestInput;

    private protected override int CountFeatures() => Length;

    private void Encode(string? text, Span<float> features)
    {
        Dictionary<string, int>.AlternateLookup<ReadOnlySpan<char>> known = ids.GetAlternateLookup<ReadOnlySpan<char>>();
        var tokens = new TokenReader(text, Type, stackalloc char[TokenReader.LongestToken]);
        for (int i = 0; i < features.Length && tokens.MoveNext(); i++) features[i] = known.TryGetValue(tokens.Current, out int id) ? id : 1;
    }
}

/// <summary>
/// Encodes free text. A token is a run of letters, digits and marks in lower case, cut to 32 UTF-16 units, or any other single character
/// except white space. In Chinese, Japanese, Thai and other scripts without spaces, every character is a token.
/// </summary>
public sealed class TextEncoder : TokenEncoder;

/// <summary>Encodes a DNA, RNA or protein sequence. Every character except white space is a token, in upper case.</summary>
public sealed class SequenceEncoder : TokenEncoder;

/// <summary>Enumerates the tokens of a text or a sequence without allocating.</summary>
internal ref struct TokenReader(ReadOnlySpan<char> text, ColumnType type, Span<char> buffer)
{
    public const int LongestToken = 32;

    private readonly Span<char> buffer = buffer;
    private ReadOnlySpan<char> rest = text;
    private int length;

    public readonly ReadOnlySpan<char> Current => buffer[..length];

    public bool MoveNext()
    {
        rest = rest.TrimStart();
        if (rest.IsEmpty) return false;
        Rune.DecodeFromUtf16(rest, out Rune first, out int end);
        if (type == ColumnType.Text && JoinsWord(first))
        {
            while (Rune.DecodeFromUtf16(rest[end..], out Rune next, out int units) == OperationStatus.Done && JoinsWord(next))
            {
                end += units;
            }
        }

        // A lone surrogate could not be stored in JSON.
        ReadOnlySpan<char> token = first == Rune.ReplacementChar ? "\uFFFD" : rest[..Math.Min(end, LongestToken)];
        if (char.IsHighSurrogate(token[^1])) token = token[..^1];
        length = type == ColumnType.Text ? token.ToLowerInvariant(buffer) : token.ToUpperInvariant(buffer);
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
