using System.Runtime.InteropServices;
using System.Text;

namespace Skein.Workloads.Language;

/// <summary>
/// Compares generated answers with references, by exact match and by the corpus chrF (Popović 2015, "chrF: character n-gram F-score for
/// automatic MT evaluation"). It keeps only counts, so the score does not depend on how the rows are divided.
/// </summary>
/// <remarks>
/// chrF has sacreBLEU's default settings, <c>case:mixed|eff:yes|nc:6|nw:0|space:no</c> with β = 2.
/// Characters are code points, as in Python.
/// </remarks>
internal sealed class AnswerScore
{
    private const int Orders = 6, Beta = 2;

    // For each order from 1: the n-grams of the answers, of the references, and of both.
    private readonly long[] generated = new long[Orders], expected = new long[Orders], matched = new long[Orders];
    private long exact;

    public long Rows { get; private set; }

    /// <summary>The share of answers that equal their references, apart from whitespace at either end.</summary>
    public double ExactMatch => (double)exact / Rows;

    /// <summary>The chrF, from 0 to 100.</summary>
    public double ChrF
    {
        get
        {
            int[] present = [.. Enumerable.Range(0, Orders).Where(order => generated[order] > 0 && expected[order] > 0)];
            if (matched[0] == 0) return 0;
            double precision = present.Average(order => (double)matched[order] / generated[order]);
            double recall = present.Average(order => (double)matched[order] / expected[order]);
            return 100 * (1 + (Beta * Beta)) * precision * recall / ((Beta * Beta * precision) + recall);
        }
    }

    public void Add(string answer, string reference)
    {
        Rows++;
        if (answer.AsSpan().Trim().SequenceEqual(reference.AsSpan().Trim())) exact++;
        Rune[] ofAnswer = RemoveWhitespace(answer);
        Rune[] ofReference = RemoveWhitespace(reference);
        // sacreBLEU counts no n-grams of an answer that are longer than its reference.
        for (int order = 0; order < Math.Min(Orders, ofReference.Length); order++)
        {
            Dictionary<UInt128, int> found = CountNGrams(ofAnswer, order + 1);
            Dictionary<UInt128, int> wanted = CountNGrams(ofReference, order + 1);
            generated[order] += found.Values.Sum();
            expected[order] += wanted.Values.Sum();
            matched[order] += found.Sum(gram => Math.Min(gram.Value, wanted.GetValueOrDefault(gram.Key)));
        }
    }

    /// <summary>Adds the counts of the other ranks. Collective.</summary>
    public void Merge(ReadingGroup group)
    {
        Rows = group.Total(Rows);
        exact = group.Total(exact);
        foreach (long[] counts in (long[][])[generated, expected, matched])
        {
            for (int order = 0; order < Orders; order++) counts[order] = group.Total(counts[order]);
        }
    }

    // Unlike .NET, Python also takes the four ASCII separators for whitespace.
    private static Rune[] RemoveWhitespace(string text) =>
        [.. text.EnumerateRunes().Where(static rune => !Rune.IsWhiteSpace(rune) && rune.Value is not (>= 0x1C and <= 0x1F))];

    private static Dictionary<UInt128, int> CountNGrams(Rune[] text, int length)
    {
        const int bitsPerRune = 21;
        Dictionary<UInt128, int> counts = [];
        for (int start = 0; start + length <= text.Length; start++)
        {
            UInt128 gram = 0;
            foreach (Rune rune in text.AsSpan(start, length)) gram = (gram << bitsPerRune) | (uint)rune.Value;
            CollectionsMarshal.GetValueRefOrAddDefault(counts, gram, out _)++;
        }

        return counts;
    }
}
