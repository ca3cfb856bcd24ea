using System.Globalization;
using System.Runtime.CompilerServices;
using System.Security.Cryptography;
using System.Text;

namespace Skein.Workloads.Trees;

/// <summary>A split of a tree. A child is the index of a later split, or the bitwise complement of the index of a leaf.</summary>
/// <param name="Feature">The index of the feature.</param>
/// <param name="Threshold">The largest float32 value that goes left. It divides all such values as LightGBM's float64 one does.</param>
/// <param name="IsMissingLeft">Whether NaN goes left.</param>
/// <param name="Categories">The bits of the categories that go left; null for a split by the threshold.</param>
/// <param name="Left">The left child.</param>
/// <param name="Right">The right child.</param>
internal readonly record struct TreeSplit(int Feature, float Threshold, bool IsMissingLeft, uint[]? Categories, int Left, int Right)
{
    /// <summary>Returns whether a category goes left.</summary>
    public bool Has(float category) =>
        category >= 0 && category < 32 * Categories!.Length && ((Categories[(int)category / 32] >> (int)category) & 1) == 1;

    /// <summary>Returns the child that a row of features goes to.</summary>
    public int Choose(ReadOnlySpan<float> row) => SendsLeft(row[Feature]) ? Left : Right;

    public bool SendsLeft(float value) => Categories is not null ? Has(value) : float.IsNaN(value) ? IsMissingLeft : value <= Threshold;
}

/// <summary>One tree in LightGBM's text format. It keeps the fields that prediction does not need. Immutable.</summary>
/// <remarks>The header or one tree of <c>trees.txt</c> may have at most 268 million characters.</remarks>
internal sealed class Tree
{
    // The bits of a split's decision_type. Bits 2 and 3 say which value is missing: none, zero or NaN.
    private const int Categorical = 1, DefaultLeft = 2, MissingZero = 4, MissingNaN = 8;

    private readonly TreeSplit[] splits;
    private readonly double[] leaves;

    /// <param name="text">The lines after <c>Tree=N</c>.</param>
    /// <exception cref="FormatException">They do not describe a tree.</exception>
    public Tree(string text)
    {
        Text = text.Trim('\n');
        Digest = SHA256.HashData(Encoding.UTF8.GetBytes(Text));
        leaves = Field<double>("leaf_value");
        int count = leaves.Length - 1;
        int[] features = Field<int>("split_feature", count), types = Field<int>("decision_type", count);
        int[] left = Field<int>("left_child", count), right = Field<int>("right_child", count), bounds = Field<int>("cat_boundaries");
        (double[] thresholds, uint[] bits) = (Field<double>("threshold", count), Field<uint>("cat_threshold"));
        int[] children = [.. left, .. right];
        bool isTree = children.Distinct().Count() == children.Length
            && children.Index().All(one => one.Item < 0 ? ~one.Item <= count : one.Item > one.Index % count && one.Item < count);
        if (!isTree || !leaves.All(double.IsFinite)) throw new FormatException("a tree has invalid children or leaf values");
        if (types.Any(static type => (type & (MissingZero | Categorical)) == MissingZero) || Field<int>("is_linear") is [not 0])
        {
            throw new FormatException("linear trees and zero_as_missing are not supported");
        }

        splits = [.. thresholds.Select((threshold, at) => new TreeSplit(
            features[at], (float)threshold > threshold ? float.BitDecrement((float)threshold) : (float)threshold,
            // A feature that had no NaN in training reads it as 0.
            (types[at] & MissingNaN) == 0 ? threshold >= 0 : (types[at] & DefaultLeft) != 0,
            (types[at] & Categorical) == 0 ? null : Categories((int)threshold), left[at], right[at]))];

        uint[] Categories(int set) => set >= 0 && set < bounds.Length - 1 && bounds[set] >= 0 && bounds[set] <= bounds[set + 1]
            && bounds[set + 1] <= bits.Length
            ? bits[bounds[set]..bounds[set + 1]]
            : throw new FormatException("a tree has invalid cat_boundaries");
    }

    public string Text { get; }

    /// <summary>The SHA-256 of <see cref="Text"/>.</summary>
    public byte[] Digest { get; }

    /// <summary>The root is first. Empty for a tree of one leaf.</summary>
    public IReadOnlyList<TreeSplit> Splits => splits;

    public IReadOnlyList<double> Leaves => leaves;

    /// <summary>Returns a tree of one leaf.</summary>
    public static Tree Constant(double value) =>
        new(string.Create(CultureInfo.InvariantCulture, $"num_leaves=1\nnum_cat=0\nleaf_value={value:R}\nis_linear=0\nshrinkage=1"));

    /// <summary>Returns this tree with other values in its leaves and splits.</summary>
    public Tree WithValues(Func<double, double> change) => With("leaf_value", change).With("internal_value", change);

    /// <summary>Returns this tree with other indices for its features.</summary>
    public Tree WithFeatures(Func<int, int> change) => With("split_feature", change);

    /// <summary>Returns this tree with another number of rows in each leaf.</summary>
    public Tree WithLeafCounts(int rows) => With<int>("leaf_count", _ => rows);

    /// <summary>Returns this tree with NaN going the way of its feature's typical value, wherever training has seen no NaN.</summary>
    /// <remarks>LightGBM would read it as 0. The direction is part of the text, so LightGBM and an exported graph follow it too.</remarks>
    public Tree WithTypicalGaps(TreeFeatures features)
    {
        int[] types = Field<int>("decision_type");
        int[] changed = [.. types.Zip(splits, Redirect)];
        return changed.SequenceEqual(types) ? this : With("decision_type", changed);

        int Redirect(int type, TreeSplit split)
        {
            bool isLeft = features.All[split.Feature].Typical <= split.Threshold;
            if ((type & (Categorical | MissingNaN)) != 0 || isLeft == split.IsMissingLeft) return type;
            return MissingNaN | (isLeft ? DefaultLeft : 0);
        }
    }

    /// <summary>Adds each row's leaf value to its score.</summary>
    /// <param name="features">The rows' features, [n, width].</param>
    /// <param name="width">The number of features.</param>
    /// <param name="scores">The rows' scores, [n].</param>
    /// <param name="order">The indices of all rows in any order, which this method changes.</param>
    /// <param name="ranges">Scratch space for each split.</param>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void AddTo(ReadOnlySpan<float> features, int width, Span<double> scores, Span<int> order, Span<(int Start, int End)> ranges)
    {
        if (splits.Length == 0) Reach(~0, 0, order.Length, scores, order, ranges);
        else ranges[0] = (0, order.Length);

        // Partitioning the rows at each split needs no branch, unlike following one row after another down the tree.
        for (int at = 0; at < splits.Length; at++)
        {
            TreeSplit split = splits[at];
            (int start, int end) = ranges[at];
            int middle = start + Partition(split, features, width, order[start..end]);
            Reach(split.Left, start, middle, scores, order, ranges);
            Reach(split.Right, middle, end, scores, order, ranges);
        }
    }

    /// <summary>Moves the rows that go left to the front, and returns their number. Alone, this loop fits the registers.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization | MethodImplOptions.NoInlining)]
    private static int Partition(TreeSplit split, ReadOnlySpan<float> features, int width, Span<int> rows)
    {
        int left = 0;
        for (int i = 0; i < rows.Length; i++)
        {
            int row = rows[i];
            float value = features[(row * width) + split.Feature];
            rows[i] = rows[left];
            rows[left] = row;
            if (split.Categories is not null) left += split.Has(value) ? 1 : 0;
            else if (split.IsMissingLeft) left += value > split.Threshold ? 0 : 1;
            else left += value <= split.Threshold ? 1 : 0;
        }

        return left;
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private void Reach(int child, int start, int end, Span<double> scores, Span<int> order, Span<(int, int)> ranges)
    {
        if (child >= 0) ranges[child] = (start, end);
        else foreach (int row in order[start..end]) scores[row] += leaves[~child];
    }

    private Tree With<T>(string name, Func<T, T> change) where T : IParsable<T>, IFormattable => With(name, Field<T>(name).Select(change));

    private Tree With<T>(string name, IEnumerable<T> numbers) where T : IFormattable
    {
        string values = string.Join(' ', numbers.Select(static value => value.ToString(null, CultureInfo.InvariantCulture)));
        return new(string.Join('\n', Text.Split('\n').Select(line => TreeText.IsField(line, name) ? $"{name}={values}" : line)));
    }

    /// <summary>Returns the numbers of a line of <see cref="Text"/>.</summary>
    public T[] Field<T>(string name, int? count = null) where T : IParsable<T>
    {
        string[] words = TreeText.Field(Text, name)?.Split(' ', StringSplitOptions.RemoveEmptyEntries) ?? [];
        if (words.Length != (count ?? words.Length)) throw new FormatException($"a tree's {name} has {words.Length} values, not {count}");
        return Array.ConvertAll(words, word =>
            T.TryParse(word.Replace("inf", "Infinity", StringComparison.Ordinal), CultureInfo.InvariantCulture, out T? value)
                ? value
                : throw new FormatException($"a tree's {name} has an invalid number"));
    }
}
