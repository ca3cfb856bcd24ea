using System.Text;
using System.Text.Json;
using Skein.Core.Files;

namespace Skein.Workloads.Trees;

/// <summary>The content of a model in LightGBM's text format. It is read and written in pieces, at any size. Immutable.</summary>
/// <param name="Objective">The name of LightGBM's objective, which decides how scores become predictions.</param>
/// <param name="Trees">For each round, one tree for each score.</param>
internal sealed record TreeText(string Objective, IReadOnlyList<Tree> Trees)
{
    private const string Start = "tree", EndOfTrees = "end of trees", EndOfParameters = "end of parameters", AfterTree = "\n\n\n";
    private const string Incomplete = "it is no complete LightGBM model";

    // In characters, for the header and for each tree. It keeps a damaged file from filling the memory.
    private const int LongestSection = 1 << 28;

    /// <summary>The range or the categories of each feature; null if they are unknown.</summary>
    public string? FeatureInfos { get; init; }

    /// <summary>The parameters of the training, each as <c>[name: value]</c>.</summary>
    public IReadOnlyList<string> Parameters { get; init; } = [];

    /// <exception cref="FormatException">The text is not a model.</exception>
    public static TreeText Parse(string text)
    {
        using var reader = new StringReader(text);
        return Read(reader, "LightGBM's model").Content;
    }

    /// <summary>Returns a model, and the lines before its trees.</summary>
    /// <param name="reader">The text.</param>
    /// <param name="source">Names it in an error.</param>
    /// <exception cref="FormatException">The text is not a model.</exception>
    /// <exception cref="InvalidDataException">A line is too long for one.</exception>
    public static (TreeText Content, string Header) Read(TextReader reader, string source)
    {
        Span<char> start = stackalloc char[Start.Length];
        if (start[..reader.ReadBlock(start)] is not Start) throw new FormatException(Incomplete);

        using IEnumerator<string> lines = BoundedFile.ReadLines(reader, source, LongestSection).GetEnumerator();
        string header = ReadSection(lines);
        if (!header.StartsWith('\n')) throw new FormatException(Incomplete);
        List<Tree> trees = [];
        while (lines.Current != EndOfTrees) trees.Add(new(ReadSection(lines)));

        var content = new TreeText(Field(header, "objective")?.Split(' ')[0] ?? "", trees)
        {
            FeatureInfos = Field(header, "feature_infos"),
            Parameters = [.. ParametersIn(ReadEnd(lines))],
        };
        return (content, header);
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

    /// <summary>Returns the text in pieces, each of at most one tree.</summary>
    /// <param name="features">The features that the trees refer to.</param>
    /// <param name="scores">The number of trees in a round.</param>
    public IEnumerable<string> Format(TreeFeatures features, int scores)
    {
        string objective = Objective + Objective switch { "binary" => " sigmoid:1", "multiclass" => $" num_class:{scores}", _ => "" };
        IEnumerable<int> sizes =
            Trees.Select(static (tree, index) => FormatTitle(index).Length + Encoding.UTF8.GetByteCount(tree.Text) + AfterTree.Length);
        string[] header =
        [
            Start, "version=v4", $"num_class={scores}", $"num_tree_per_iteration={scores}", "label_index=0",
            $"max_feature_idx={features.Count - 1}", $"objective={objective}",
            $"feature_names={string.Join(' ', features.All.Select(static feature => feature.Name))}",
            $"feature_infos={FeatureInfos ?? string.Join(' ', Enumerable.Repeat("none", features.Count))}",
            $"tree_sizes={string.Join(' ', sizes)}", "", "",
        ];
        yield return string.Join('\n', header);

        foreach ((int index, Tree tree) in Trees.Index())
        {
            yield return FormatTitle(index);
            yield return tree.Text;
            yield return AfterTree;
        }

        // With the last line, LightGBM's Python package numbers the categories of a pandas table as Skein does.
        IEnumerable<IReadOnlyList<string>> categories =
            features.All.Where(static feature => feature.Kind == FeatureKind.Category).Select(static feature => feature.Values);
        string[] end =
        [
            EndOfTrees, "", "parameters:", .. Parameters, "", EndOfParameters, "",
            $"pandas_categorical:{JsonSerializer.Serialize(categories)}", "",
        ];
        yield return string.Join('\n', end);
    }

    private static string FormatTitle(int index) => $"Tree={index}\n";

    // Returns the lines before the next tree's title or the end of the trees.
    private static string ReadSection(IEnumerator<string> lines)
    {
        var section = new StringBuilder();
        while (section.Length <= LongestSection && lines.MoveNext())
        {
            if (lines.Current == EndOfTrees || IsField(lines.Current, "Tree")) return section.ToString();
            section.Append(lines.Current).Append('\n');
        }

        throw new FormatException(Incomplete);
    }

    // The categories come last. They may be long, and only other programs need them.
    private static IEnumerable<string> ReadEnd(IEnumerator<string> lines)
    {
        while (lines.MoveNext() && lines.Current != EndOfParameters) yield return lines.Current;
    }
}
