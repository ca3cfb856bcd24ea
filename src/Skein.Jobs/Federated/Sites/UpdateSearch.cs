using System.Numerics.Tensors;
using Skein.Data.Preprocessing;

namespace Skein.Jobs.Federated.Sites;

/// <summary>Finds the recorded rows that have vanished from a table among its unknown rows, with changed cells.</summary>
/// <remarks>
/// It tries sets of changed columns, and links rows that agree in all others. A set counts only if it links far more rows than chance
/// does, which is measured by how often the recorded rows agree with each other. Labels have no part in it, so a wrong link only costs
/// a held-out row.
/// </remarks>
internal sealed class UpdateSearch
{
    private const int SampledRows = 64, MaxPasses = 4;

    // Each guess reads all rows, so a large table gets only the most frequent ones.
    private const int RowsOfAllGuesses = 1 << 20, FewestGuesses = 4;

    // A set of columns that comes from two similar rows always links those two, and a few more by luck.
    private const int LuckyLinks = 5;

    // The fewest agreeing cells that can link a single row.
    private const int FewestWitnesses = 3;

    private readonly string[] columns;
    private readonly Row[] recorded;
    private readonly List<Row> vanished, unknown;
    private readonly List<RowUpdate> updates = [];
    private (int[] Changed, int Links) commonest = ([], 0);

    private UpdateSearch(PrintedRows earlier, PrintedRows today)
    {
        columns = [.. today.Columns.Intersect(earlier.Columns)];
        recorded = Align(earlier);
        Row[] current = Align(today);
        vanished = [.. recorded.ExceptBy(current.Select(static row => row.Print.Key), static row => row.Print.Key)];
        unknown = [.. current.ExceptBy(recorded.Select(static row => row.Print.Key), static row => row.Print.Key)];
    }

    private bool IsDone => vanished is [] || unknown is [];

    /// <summary>Compares the columns that both tables have, in any order.</summary>
    public static List<RowUpdate> Run(PrintedRows earlier, PrintedRows today)
    {
        var search = new UpdateSearch(earlier, today);
        search.LinkCorrections([]);
        for (int pass = 0; pass < MaxPasses && !search.IsDone; pass++)
        {
            int before = search.updates.Count;
            foreach (int[] changed in search.GuessChangedColumns()) search.Link(changed, isGuess: true);
            if (search.updates.Count == before) break;
        }

        if (search.commonest.Changed is not []) search.LinkCorrections(search.commonest.Changed);
        return search.updates;
    }

    private static ulong HashCell(int column, ushort cell) => ValidationSplit.Mix(((ulong)column << 16) | cell);

    private Row[] Align(PrintedRows table)
    {
        int[] places = Array.ConvertAll(columns, name => Array.IndexOf(table.Columns, name));
        if (table.Columns.SequenceEqual(columns)) return Array.ConvertAll(table.Rows, static print => new Row(print, print.Cells));
        return Array.ConvertAll(table.Rows, print => new Row(print, Array.ConvertAll(places, place => print.Cells[place])));
    }

    /// <summary>Links the rows that differ in some columns, and in at most one more.</summary>
    private void LinkCorrections(int[] changed)
    {
        Link(changed, isGuess: false);
        foreach (int column in Enumerable.Range(0, columns.Length).Except(changed)) Link([.. changed, column], isGuess: false);
    }

    /// <summary>Returns the sets of columns in which some rows differ from their nearest counterparts, the smallest first.</summary>
    private int[][] GuessChangedColumns()
    {
        // Updated rows are a larger share of the shorter list.
        List<Row> shorter = vanished.Count <= unknown.Count ? vanished : unknown;
        List<Row> longer = shorter == vanished ? unknown : vanished;
        int count = Math.Min(SampledRows, shorter.Count);
        IEnumerable<Row> sample = Enumerable.Range(0, count).Select(index => shorter[(int)((long)index * shorter.Count / count)]);
        IEnumerable<int[]> sets = sample.Select(Compare)
            .GroupBy(static set => string.Join(',', set))
            .OrderByDescending(static equal => equal.Count())
            .Select(static equal => equal.First());
        int max = Math.Max(FewestGuesses, RowsOfAllGuesses / (recorded.Length + unknown.Count));
        return [.. sets.Take(max).OrderBy(static set => set.Length)];

        int[] Compare(Row row)
        {
            Row nearest = longer.MinBy(other => TensorPrimitives.HammingDistance<ushort>(row.Cells, other.Cells))!;
            return [.. Enumerable.Range(0, columns.Length).Where(column => row.Cells[column] != nearest.Cells[column])];
        }
    }

    private void Link(int[] changed, bool isGuess)
    {
        if (IsDone) return;
        var vanishedCounts = vanished.CountBy(HashRest).ToDictionary();
        Row[] linked = [.. unknown.Where(row => vanishedCounts.ContainsKey(HashRest(row)))];
        if (linked is []) return;

        HashSet<Row> missing = [.. vanished];
        int lookalikes = recorded.Count(HasLookalike);

        // Lookalikes come in pairs, and one more pair allows for those that a small record does not show.
        double byChance = unknown.Count * (lookalikes + 2.0) / recorded.Length;
        bool isFrequent = linked.Length > (2 * byChance) + LuckyLinks;
        bool isUnmistakable = !isGuess && lookalikes == 0 && columns.Length - changed.Length >= FewestWitnesses;
        if (!isFrequent && !isUnmistakable) return;

        string[] names = Array.ConvertAll(changed, column => columns[column]);
        ILookup<ulong, RowPrint> before = vanished.ToLookup(HashRest, static row => row.Print);
        ILookup<ulong, RowPrint> after = linked.ToLookup(HashRest, static row => row.Print);
        updates.AddRange(after.Select(rows => new RowUpdate([.. before[rows.Key]], [.. rows], names)));
        vanished.RemoveAll(row => after.Contains(HashRest(row)));
        unknown.RemoveAll(row => after.Contains(HashRest(row)));
        if (linked.Length > commonest.Links) commonest = (changed, linked.Length);

        ulong HashRest(Row row) => row.HashWithout(changed);

        bool HasLookalike(Row row) => vanishedCounts.GetValueOrDefault(HashRest(row)) > (missing.Contains(row) ? 1 : 0);
    }

    /// <summary>A row with its cells in the compared columns.</summary>
    private sealed class Row(RowPrint print, ushort[] cells)
    {
        private readonly ulong sum = cells.Index().Aggregate(0UL, static (total, cell) => total + HashCell(cell.Index, cell.Item));

        public RowPrint Print => print;

        public ushort[] Cells { get; } = cells;

        public ulong HashWithout(int[] changed)
        {
            ulong rest = sum;
            foreach (int column in changed) rest -= HashCell(column, Cells[column]);
            return rest;
        }
    }
}

/// <summary>Recorded rows, and the rows of today that they have become.</summary>
/// <param name="Before">The recorded rows.</param>
/// <param name="After">Today's rows, which agree with them in all other columns.</param>
/// <param name="Columns">The columns that may have changed.</param>
internal sealed record RowUpdate(RowPrint[] Before, RowPrint[] After, string[] Columns);
