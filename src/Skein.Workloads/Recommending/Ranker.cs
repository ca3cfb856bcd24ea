using System.Buffers;
using System.Numerics;
using Skein.Data.Csv;

namespace Skein.Workloads.Recommending;

/// <summary>An item, by its position in a <see cref="Ranker.Catalog"/>, and its score.</summary>
internal readonly record struct RankedItem(int Index, float Score);

/// <summary>Chooses the best items for a history: a trained model, or its exported file. Thread-safe.</summary>
/// <param name="catalog">The items.</param>
internal abstract class Ranker(IReadOnlyList<string> catalog)
{
    private readonly Dictionary<string, int> positions = catalog.Index().ToDictionary(static one => one.Item, static one => one.Index);

    public IReadOnlyList<string> Catalog => catalog;

    /// <summary>
    /// Returns the best items that the history lacks, best first and ties in the catalog's order. If the history says nothing, they are the
    /// popular items, each with the share of the users that have it.
    /// </summary>
    /// <param name="history">Distinct items of the catalog.</param>
    /// <param name="top">The most items to return, 1 or more.</param>
    public abstract RankedItem[] Rank(ReadOnlySpan<Cell> history, int top);

    /// <summary>Returns each item's position in the catalog, or -1.</summary>
    public int[] Locate(IEnumerable<string> items) => [.. items.Select(item => positions.TryGetValue(item, out int at) ? at
        // Earlier releases stored '-1' without its opening quote.
        : CellText.IsInSingleQuotes(item) && CellText.LooksLikeFormula(item) ? positions.GetValueOrDefault(item[1..], -1)
        : -1)];

    /// <summary>Returns whether a history has no item of positive weight.</summary>
    public static bool SaysNothing(Cell[] history) => Array.TrueForAll(history, static cell => cell.Weight == 0);

    /// <summary>Returns a history in the catalog's numbering, without the unknown items.</summary>
    /// <param name="cells">The history.</param>
    /// <param name="located">The result of <see cref="Locate"/> for the items that number it.</param>
    public static Cell[] Translate(ReadOnlySpan<Cell> cells, int[] located)
    {
        List<Cell> known = new(cells.Length);
        foreach (Cell cell in cells)
        {
            if (located[cell.Index] >= 0) known.Add(cell with { Index = located[cell.Index] });
        }

        return [.. known];
    }
}

/// <summary>Ranks by folding a user in: it solves their vector as training does, so new and known users are treated alike.</summary>
/// <param name="catalog">The items.</param>
/// <param name="factors">Their vectors.</param>
/// <param name="popularity">The share of the users that have each.</param>
internal sealed class FoldInRanker(IReadOnlyList<string> catalog, FixedFactors factors, float[] popularity) : Ranker(catalog)
{
    public FixedFactors Factors => factors;

    public float[] Popularity => popularity;

    public override RankedItem[] Rank(ReadOnlySpan<Cell> history, int top)
    {
        float[] rented = ArrayPool<float>.Shared.Rent(popularity.Length);
        Span<float> user = stackalloc float[factors[0].Length], scores = rented.AsSpan(0, popularity.Length);
        factors.Solve(history, user);
        if (user.ContainsAnyExcept(0f)) factors.Multiply(user, scores);
        else popularity.CopyTo(scores);
        foreach (Cell seen in history) scores[seen.Index] = float.NegativeInfinity;

        // The root of the heap is the worst item so far: the lowest score, and of equal ones the last.
        var best = new PriorityQueue<int, (float Score, int Precedence)>();
        float worst = float.NegativeInfinity;
        for (int item = 0; item < scores.Length; item++)
        {
            while (item + Vector<float>.Count < scores.Length && Vector.LessThanOrEqualAll(new(scores[item..]), new Vector<float>(worst)))
            {
                item += Vector<float>.Count;
            }

            if (scores[item] <= worst) continue;
            if (best.Count < top) best.Enqueue(item, (scores[item], -item));
            else best.DequeueEnqueue(item, (scores[item], -item));
            if (best.Count == top) worst = scores[best.Peek()];
        }

        var ranked = new RankedItem[best.Count];
        while (best.TryDequeue(out int item, out _)) ranked[best.Count] = new(item, scores[item]);
        ArrayPool<float>.Shared.Return(rented);
        return ranked;
    }
}
