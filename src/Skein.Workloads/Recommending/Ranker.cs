using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Inputs;

namespace Skein.Workloads.Recommending;

/// <summary>An item, by its position in a <see cref="Ranker.Catalog"/>, and its score.</summary>
internal readonly record struct RankedItem(int Index, float Score);

/// <summary>Chooses the best items for a history: a trained model, or its exported file. Thread-safe.</summary>
/// <param name="catalog">The items.</param>
internal abstract class Ranker(IReadOnlyList<string> catalog)
{
    private readonly Dictionary<string, int> positions = IndexItems(catalog);

    public IReadOnlyList<string> Catalog => catalog;

    /// <summary>The position of each item, also without its padding, and without the zeros around a whole number.</summary>
    public IReadOnlyDictionary<string, int> Positions => positions;

    /// <summary>
    /// Returns the best items that the history lacks, best first and ties in the catalog's order. If the history says nothing, they are the
    /// popular items, each with the share of the users that have it.
    /// </summary>
    /// <param name="history">Distinct items of the catalog.</param>
    /// <param name="top">The most items to return, 1 or more.</param>
    public abstract RankedItem[] Rank(ReadOnlySpan<Cell> history, int top);

    /// <summary>Returns the result of <see cref="Rank"/> for each history.</summary>
    public virtual RankedItem[][] RankAll(Cell[][] histories, int top) => Array.ConvertAll(histories, history => Rank(history, top));

    /// <summary>Returns each item's position in the catalog, or -1. Padding does not matter, and 0042 and 42.0 are 42.</summary>
    public int[] Locate(IEnumerable<string> items) => [.. items.Select(LocateItem)];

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

        // Two spellings of one item add their weights, like any repeats.
        if (known.DistinctBy(static cell => cell.Index).Count() == known.Count) return [.. known];
        return [.. known.GroupBy(static cell => cell.Index, static (index, same) => new Cell(same.Sum(static cell => cell.Weight), index))];
    }

    private int LocateItem(string item)
    {
        if (positions.TryGetValue(item, out int at)) return at;
        // A model may have stored '-1' without its opening quote.
        if (CellText.IsInSingleQuotes(item) && CellText.LooksLikeFormula(item)) return positions.GetValueOrDefault(item[1..], -1);
        string bare = CellText.Unpad(item);
        return positions.TryGetValue(bare, out at) ? at : positions.GetValueOrDefault(CategorySpellings.TrimZeros(bare), -1);
    }

    private static Dictionary<string, int> IndexItems(IReadOnlyList<string> catalog)
    {
        var positions = catalog.Index().ToDictionary(static one => one.Item, static one => one.Index);
        foreach ((int at, string item) in catalog.Index())
        {
            // The empty string stands for no item.
            if (CellText.Unpad(item) is not "" and var bare) positions.TryAdd(bare, at);
        }

        foreach ((int at, string item) in catalog.Index())
        {
            if (CellText.Unpad(item) is not "" and var bare) positions.TryAdd(CategorySpellings.TrimZeros(bare), at);
        }

        return positions;
    }
}

/// <summary>Ranks by folding a user in: it solves their vector as training does, so new and known users are treated alike.</summary>
/// <param name="catalog">The items.</param>
/// <param name="factors">Their vectors.</param>
/// <param name="popularity">The share of the users that have each.</param>
internal sealed class FoldInRanker(IReadOnlyList<string> catalog, FixedFactors factors, float[] popularity) : Ranker(catalog)
{
    private readonly ItemSearch search = new(factors);

    // The sort is stable, so ties stay in the catalog's order.
    private readonly Lazy<int[]> byPopularity =
        new(() => [.. Enumerable.Range(0, popularity.Length).OrderByDescending(item => popularity[item])]);

    public FixedFactors Factors { get; } = factors;

    public float[] Popularity { get; } = popularity;

    public override RankedItem[] Rank(ReadOnlySpan<Cell> history, int top) => RankAll([history.ToArray()], top)[0];

    public override RankedItem[][] RankAll(Cell[][] histories, int top)
    {
        var lists = new TopItems[histories.Length];
        List<(float[] User, TopItems Best)> searched = [];
        foreach ((int at, Cell[] history) in histories.Index())
        {
            lists[at] = new(history, top);
            var user = new float[Factors.Width];
            Factors.Solve(history, user);
            if (user.AsSpan().ContainsAnyExcept(0f)) searched.Add((user, lists[at]));
            else OfferPopular(lists[at]);
        }

        search.Run(searched);
        return Array.ConvertAll(lists, static best => best.Drain());
    }

    private void OfferPopular(TopItems best)
    {
        foreach (int item in byPopularity.Value)
        {
            if (Popularity[item] <= best.Worst) return;
            best.Offer(item, Popularity[item]);
        }
    }
}
