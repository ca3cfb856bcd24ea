namespace Skein.Workloads.Trees.Federated;

/// <summary>Makes up a row of features for each leaf of a tree, from its splits alone.</summary>
internal static class PlaceholderRows
{
    /// <summary>Returns the rows, [leaves, width], in the order of the leaves.</summary>
    /// <exception cref="InvalidDataException">No row can reach a leaf, and splitting it would crash this process.</exception>
    public static float[] Create(Tree tree, int width)
    {
        var rows = new float[checked(tree.Leaves.Count * width)];
        Stack<(int Node, Turn[] Path)> open = new([(0, [])]);
        while (open.TryPop(out (int Node, Turn[] Path) next))
        {
            if (next.Node < 0)
            {
                Span<float> row = rows.AsSpan(~next.Node * width, width);
                foreach (IGrouping<int, Turn> turns in next.Path.GroupBy(static turn => turn.Split.Feature)) row[turns.Key] = Solve(turns);
                continue;
            }

            TreeSplit split = tree.Splits[next.Node];
            open.Push((split.Left, [.. next.Path, new(split, IsLeft: true)]));
            open.Push((split.Right, [.. next.Path, new(split, IsLeft: false)]));
        }

        return rows;
    }

    /// <summary>Returns whether every leaf gets one of some rows, [n, width].</summary>
    public static bool ReachAllLeaves(Tree tree, ReadOnlySpan<float> rows, int width)
    {
        HashSet<int> reached = [];
        for (; !rows.IsEmpty && reached.Count < tree.Leaves.Count; rows = rows[width..])
        {
            // Infinity lies in the last bin, but beyond the threshold that LightGBM writes for that bin.
            if (rows[..width].Contains(float.PositiveInfinity)) continue;
            int node = 0;
            while (node >= 0) node = tree.Splits[node].Choose(rows);
            reached.Add(node);
        }

        return reached.Count == tree.Leaves.Count;
    }

    // Returns a value of one feature that takes all these turns.
    private static float Solve(IEnumerable<Turn> turns)
    {
        foreach (float value in turns.SelectMany(static turn => ListCandidates(turn.Split)).Append(float.NaN))
        {
            if (turns.All(turn => turn.Split.SendsLeft(value) == turn.IsLeft)) return value;
        }

        // With min_sum_hessian_in_leaf=0, rounding can make such a leaf. Only faulty sums would split it, which Linux survives.
        if (LocalBoosters.CanDivideRows) return float.NaN;
        throw new InvalidDataException("the sites' sums give a tree a leaf that no row can reach: a site or the coordinator is faulty");
    }

    private static IEnumerable<float> ListCandidates(TreeSplit split)
    {
        if (split.Categories is { } bits) return Enumerable.Range(0, 32 * bits.Length).Select(static id => (float)id).Where(split.Has);
        float[] values = [0, split.Threshold, float.BitIncrement(split.Threshold)];
        return values.Where(float.IsFinite);
    }

    private readonly record struct Turn(TreeSplit Split, bool IsLeft);
}
