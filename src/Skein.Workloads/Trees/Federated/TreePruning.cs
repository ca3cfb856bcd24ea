using System.Globalization;

namespace Skein.Workloads.Trees.Federated;

/// <summary>Removes nodes from a tree, and every trace of their rows from its text.</summary>
/// <remarks>
/// A split that loses one side is replaced by the other, or becomes a leaf if that would have no split left. The values, weights and counts
/// of the remaining splits are derived from their leaves again, because their differences would describe the removed rows.
/// </remarks>
internal sealed class TreePruning
{
    private readonly Tree tree;
    private readonly Func<int, bool> mayStay;
    private readonly List<Node> splits = [], leaves = [];

    private TreePruning(Tree tree, Func<int, bool> mayStay) => (this.tree, this.mayStay) = (tree, mayStay);

    /// <summary>Returns the pruned tree, or the same one if all leaves may stay.</summary>
    /// <param name="tree">A tree as LightGBM wrote it.</param>
    /// <param name="mayStay">Judges a node, which is numbered like a child of <see cref="TreeSplit"/>.</param>
    public static Tree Prune(Tree tree, Func<int, bool> mayStay)
    {
        if (tree.Splits.Count == 0 || Enumerable.Range(0, tree.Leaves.Count).All(leaf => mayStay(~leaf))) return tree;
        var pruning = new TreePruning(tree, mayStay);
        Node? root = pruning.Keep(0);
        if (root?.Left is null) return Tree.Constant(root?.Value ?? 0);
        pruning.Number(root);
        return pruning.Format();
    }

    private static string Join<T>(IEnumerable<T> values) where T : IFormattable =>
        string.Join(' ', values.Select(static value => value.ToString(null, CultureInfo.InvariantCulture)));

    private Node? Keep(int node)
    {
        if (!mayStay(node)) return null;
        if (node < 0) return ReadLeaf("leaf", ~node);
        Node? left = Keep(tree.Splits[node].Left), right = Keep(tree.Splits[node].Right);
        if (left is null || right is null) return (left ?? right) is { Left: not null } subtree ? subtree : ReadLeaf("internal", node);
        double weight = left.Weight + right.Weight;
        double value = weight > 0 ? ((left.Value * left.Weight) + (right.Value * right.Weight)) / weight : 0;
        return new(value, weight, left.Rows + right.Rows) { Origin = node, Left = left, Right = right };
    }

    private Node ReadLeaf(string kind, int index) => new(
        tree.Field<double>($"{kind}_value")[index], tree.Field<double>($"{kind}_weight")[index], tree.Field<int>($"{kind}_count")[index]);

    // A split precedes its children.
    private void Number(Node node)
    {
        node.Place = node.Left is null ? ~leaves.Count : splits.Count;
        (node.Left is null ? leaves : splits).Add(node);
        if (node.Left is null) return;
        Number(node.Left);
        Number(node.Right!);
    }

    private Tree Format()
    {
        double[] thresholds = Carry<double>("threshold");
        List<int> boundaries = [0];
        List<uint> bits = [];
        foreach ((int at, Node split) in splits.Index())
        {
            if (tree.Splits[split.Origin].Categories is not { } categories) continue;
            thresholds[at] = boundaries.Count - 1;
            bits.AddRange(categories);
            boundaries.Add(bits.Count);
        }

        string[] lines =
        [
            $"num_leaves={leaves.Count}", $"num_cat={boundaries.Count - 1}", $"split_feature={Join(Carry<int>("split_feature"))}",
            $"split_gain={Join(Carry<double>("split_gain"))}",
            $"threshold={Join(thresholds).Replace("Infinity", "inf", StringComparison.Ordinal)}",
            $"decision_type={Join(Carry<int>("decision_type"))}", $"left_child={Join(splits.Select(static split => split.Left!.Place))}",
            $"right_child={Join(splits.Select(static split => split.Right!.Place))}", .. Describe("leaf", leaves),
            .. Describe("internal", splits),
            .. bits is [] ? [] : (string[])[$"cat_boundaries={Join(boundaries)}", $"cat_threshold={Join(bits)}"],
            "is_linear=0", $"shrinkage={TreeText.Field(tree.Text, "shrinkage")}",
        ];
        return new(string.Join('\n', lines));

        static string[] Describe(string kind, List<Node> nodes) =>
        [
            $"{kind}_value={Join(nodes.Select(static node => node.Value))}",
            $"{kind}_weight={Join(nodes.Select(static node => node.Weight))}",
            $"{kind}_count={Join(nodes.Select(static node => node.Rows))}",
        ];
    }

    // Returns a field of the remaining splits.
    private T[] Carry<T>(string name) where T : IParsable<T>
    {
        T[] all = tree.Field<T>(name);
        return [.. splits.Select(split => all[split.Origin])];
    }

    /// <summary>A split of the pruned tree, or a leaf if it has no children.</summary>
    private sealed record Node(double Value, double Weight, int Rows)
    {
        /// <summary>A split's index in the original tree.</summary>
        public int Origin { get; init; }

        public Node? Left { get; init; }

        public Node? Right { get; init; }

        /// <summary>Its number as a child.</summary>
        public int Place { get; set; }
    }
}
