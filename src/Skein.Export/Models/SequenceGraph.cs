using System.Numerics;
using System.Text;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Export.Models;

/// <summary>Tokenizes short DNA, RNA and protein sequences inside the graph.</summary>
/// <remarks>
/// No standard operator splits a string into characters. But <c>RegexFullMatch</c> can test whether the character at a position is in a
/// set, which gives one bit of that position's token id. The cost grows with the square of the length, which limits it.
/// </remarks>
internal static class SequenceGraph
{
    private const int MaxPatterns = 600;

    // The characters for which char.IsWhiteSpace holds.
    private const string Spaces = @"\t-\r \x{85}\x{A0}\x{1680}\x{2000}-\x{200A}\x{2028}\x{2029}\x{202F}\x{205F}\x{3000}";

    public static bool CanTokenize(TokenEncoder column) => column is SequenceEncoder && column.Length * BitsOf(column) <= MaxPatterns;

    /// <summary>Maps strings [batch] to token ids: float32 [batch, length].</summary>
    public static Value Tokenize(SequenceEncoder column, Value input)
    {
        GraphBuilder graph = input.Graph;
        (Rune Character, int Id)[] known = [.. KnownCharacters(column)];
        Value strings = input.Unsqueeze(1), ids = graph.Scalar(0, DataType.Float);
        for (int bit = 0; bit < BitsOf(column); bit++)
        {
            // An unknown character has the id 1, so the lowest bit is defined by the characters that lack it.
            string Those(int value) =>
                string.Concat(known.Where(one => (one.Id >> bit & 1) == value).Select(static one => $@"\x{{{one.Character.Value:X}}}"));
            string set = bit == 0 ? $"[^{Spaces}{Those(0)}]" : Those(1) is { Length: > 0 } members ? $"[{members}]" : "";
            if (set.Length == 0) continue;
            Value[] positions =
            [
                .. Enumerable.Range(0, column.Length).Select(position =>
                    strings.With("RegexFullMatch", ("pattern", $"(?s)[{Spaces}]*(?:[^{Spaces}][{Spaces}]*){{{position}}}{set}.*"))),
            ];
            ids += graph.Concat(1, positions).Cast(DataType.Float) * (1 << bit);
        }

        return ids;
    }

    private static int BitsOf(TokenEncoder column) => BitOperations.Log2((uint)(column.Vocabulary.Count + TokenEncoder.FirstId - 1)) + 1;

    // A character that the vocabulary lacks counts as its upper case, which several characters may share.
    private static IEnumerable<(Rune Character, int Id)> KnownCharacters(SequenceEncoder column)
    {
        const int LastWithCase = 0x1FFFF;
        Dictionary<Rune, int> ids = column.Vocabulary.Index().Where(static token => token.Item.EnumerateRunes().Count() == 1)
            .ToDictionary(static token => Rune.GetRuneAt(token.Item, 0), static token => token.Index + TokenEncoder.FirstId);
        return Enumerable.Range(0, LastWithCase + 1).Where(Rune.IsValid).Select(static value => new Rune(value))
            .Concat(ids.Keys.Where(static character => character.Value > LastWithCase))
            .Select(character => (character, Id: ids.GetValueOrDefault(character, ids.GetValueOrDefault(Rune.ToUpperInvariant(character)))))
            .Where(static known => known.Id > 0);
    }
}
