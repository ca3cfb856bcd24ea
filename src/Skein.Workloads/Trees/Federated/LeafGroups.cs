namespace Skein.Workloads.Trees.Federated;

/// <summary>Counts the groups of all sites in each node of a round's trees, and prunes the nodes that have too few.</summary>
/// <remarks>LightGBM bounds only the rows of a leaf, so a leaf of one patient's visits would hold that patient's target.</remarks>
internal static class LeafGroups
{
    /// <summary>Returns the trees with the minimum of groups in every leaf. An unchanged one is the same object. Collective.</summary>
    public static Tree[] Enforce(IReadOnlyList<Tree> trees, BoosterPlan plan, TreeNetwork network)
    {
        int minimum = plan.Training.MinimumGroups!.Value;
        // A group's rows are divided between the site's ranks, so the first counts all of them.
        double[] counts = network.Rank == 0 ? Count(trees, plan, minimum) : new double[trees.Sum(CountNodes)];
        network.Sum(counts);
        var kept = new Tree[trees.Count];
        int first = 0;
        foreach ((int index, Tree tree) in trees.Index())
        {
            double[] own = counts[first..(first += CountNodes(tree))];
            kept[index] = TreePruning.Prune(tree, node => own[PlaceOf(tree, node)] >= minimum);
        }

        return kept;
    }

    private static int CountNodes(Tree tree) => tree.Splits.Count + tree.Leaves.Count;

    // The splits come first, and then the leaves.
    private static int PlaceOf(Tree tree, int node) => node >= 0 ? node : tree.Splits.Count + ~node;

    // A count stops at the minimum, which suffices to decide and tells the other sites less.
    private static double[] Count(IReadOnlyList<Tree> trees, BoosterPlan plan, int minimum)
    {
        HashSet<int>[][] nodes =
            [.. trees.Select(static tree => Enumerable.Range(0, CountNodes(tree)).Select(static _ => new HashSet<int>()).ToArray())];
        int width = plan.Model.Features.Count;
        long position = 0;
        foreach ((ReadOnlyMemory<float> batch, _) in plan.Training.Read(plan.Training.ShareOf(rank: 0, ranks: 1), plan.Model))
        {
            for (ReadOnlySpan<float> rest = batch.Span; !rest.IsEmpty; rest = rest[width..])
            {
                int group = plan.Training.GroupOf(position++);
                for (int tree = 0; tree < trees.Count; tree++) Follow(trees[tree], rest, group, nodes[tree], minimum);
            }
        }

        return [.. nodes.SelectMany(static own => own).Select(static groups => (double)groups.Count)];
    }

    private static void Follow(Tree tree, ReadOnlySpan<float> row, int group, HashSet<int>[] nodes, int minimum)
    {
        for (int node = tree.Splits.Count > 0 ? 0 : ~0; ; node = tree.Splits[node].Choose(row))
        {
            HashSet<int> groups = nodes[PlaceOf(tree, node)];
            if (groups.Count < minimum) groups.Add(group);
            if (node < 0) return;
        }
    }
}
