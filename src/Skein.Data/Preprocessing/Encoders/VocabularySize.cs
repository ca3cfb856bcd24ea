using System.Text.Json;
using Skein.Core.Units;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>Refuses categories and words that would make a <c>model.json</c> too large to load, before any model is trained.</summary>
internal static class VocabularySize
{
    // A tenth of the file's limit is left for its other fields.
    private const long Limit = 900_000_000;

    // A value's indentation, quotes and separator, and the length of an escaped character.
    private const int BytesAroundValue = 16, LongestEscape = 6;

    /// <exception cref="InvalidDataException">The columns' values take more than <paramref name="limit"/> bytes as JSON.</exception>
    public static void Check(IReadOnlyList<ColumnEncoder> columns, long limit = Limit)
    {
        long bound = columns.SelectMany(ListValues).Sum(static value => ((long)LongestEscape * value.Length) + BytesAroundValue);
        if (bound <= limit) return;

        long[] sizes = [.. columns.Select(CountBytes)];
        if (sizes.Sum() <= limit) return;
        string largest = columns[Array.IndexOf(sizes, sizes.Max())].Name;
        throw new InvalidDataException(
            $"the columns' categories and words take {Quantity.FormatBytes(sizes.Sum())}, but a model holds at most "
            + $"{Quantity.FormatBytes(limit)}: shorten them, or drop the largest column with --ignore {ShellWord.Quote(largest)}");
    }

    private static long CountBytes(ColumnEncoder column) =>
        ListValues(column).Sum(static value => (long)JsonSerializer.SerializeToUtf8Bytes(value).Length + BytesAroundValue);

    private static IEnumerable<string> ListValues(ColumnEncoder column) => column switch
    {
        CategoryEncoder category => category.Values,
        NgramEncoder text => text.Vocabulary.Concat(text.Ngrams),
        TokenEncoder tokens => tokens.Vocabulary,
        _ => [],
    };
}
