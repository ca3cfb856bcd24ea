using System.Text;
using System.Text.Json;

namespace Skein.Workloads.Trees;

/// <summary>The content of a model in LightGBM's text format. Immutable.</summary>
/// <param name="Objective">The name of LightGBM's objective, which decides how scores become predictions.</param>
/// <param name="Trees">For each round, one tree for each score.</param>
internal sealed record TreeText(string Objective, IReadOnlyList<Tree> Trees)
{
    private const string EndOfTrees = "\nend of trees";

    /// <summary>The range or the categories of each feature; null if they are unknown.</summary>
    public string? FeatureInfos { get; init; }

    /// <summary>The parameters of the training, each as <c>[name: value]</c>.</summary>
    public IReadOnlyList<string> Parameters { get; init; } = [];

    /// <exception cref="FormatException">The text is not a model.</exception>
    public static TreeText Parse(string text)
    {
        text = text.Replace("\r\n", "\n", StringComparison.Ordinal);
        int end = text.IndexOf(EndOfTrees, StringComparison.Ordinal);
        if (end < 0 || !text.StartsWith("tree\n", StringComparison.Ordinal)) throw new FormatException("it is no complete LightGBM model");
        string[] blocks = text[..end].Split("\nTree=");
        return new(Field(blocks[0], "objective")?.Split(' ')[0] ?? "", [.. blocks.Skip(1).Select(static tree => new Tree(Rest(tree)))])
        {
            FeatureInfos = Field(blocks[0], "feature_infos"),
            Parameters = [.. ParametersIn(text[end..].Split('\n'))],
        };

        static string Rest(string lines) => lines[(lines.IndexOf('\n', StringComparison.Ordinal) + 1)..];
    }

    /// <summary>Returns those of a model's lines that are its <see cref="Parameters"/>.</summary>
    public static IEnumerable<string> ParametersIn(IEnumerable<string> lines) => lines.Where(static line => line.StartsWith('['));

    /// <summary>Returns the value of the first line <c>name=value</c>, or null.</summary>
    public static string? Field(string lines, string name)
    {
        foreach (Range line in lines.AsSpan().Split('\n'))
        {
            if (IsField(lines.AsSpan()[line], name)) return lines[line][(name.Length + 1)..];
        }

        return null;
    }

    public static bool IsField(ReadOnlySpan<char> line, string name) =>
        line.StartsWith(name, StringComparison.Ordinal) && line[name.Length..].StartsWith('=');

    /// <param name="features">The features that the trees refer to.</param>
    /// <param name="scores">The number of trees in a round.</param>
    public string Format(TreeFeatures features, int scores)
    {
        string[] trees = [.. Trees.Select(static (tree, index) => $"Tree={index}\n{tree.Text}\n\n\n")];
        string objective = Objective + Objective switch { "binary" => " sigmoid:1", "multiclass" => $" num_class:{scores}", _ => "" };
        // With the last line, LightGBM's Python package numbers the categories of a pandas table as Skein does.
        IEnumerable<IReadOnlyList<string>> categories =
            features.All.Where(static feature => feature.Kind == FeatureKind.Category).Select(static feature => feature.Values);
        string[] lines =
        [
            "tree", "version=v4", $"num_class={scores}", $"num_tree_per_iteration={scores}", "label_index=0",
            $"max_feature_idx={features.Count - 1}", $"objective={objective}",
            $"feature_names={string.Join(' ', features.All.Select(static feature => feature.Name))}",
            $"feature_infos={FeatureInfos ?? string.Join(' ', Enumerable.Repeat("none", features.Count))}",
            $"tree_sizes={string.Join(' ', trees.Select(Encoding.UTF8.GetByteCount))}",
            "", string.Concat(trees) + EndOfTrees[1..], "", "parameters:", .. Parameters, "", "end of parameters", "",
            $"pandas_categorical:{JsonSerializer.Serialize(categories)}", "",
        ];
        return string.Join('\n', lines);
    }
}
