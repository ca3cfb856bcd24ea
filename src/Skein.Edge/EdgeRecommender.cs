using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Inputs;

namespace Skein.Edge;

/// <summary>
/// Recommends items with a model of <c>--task recommend</c> that Skein has exported. It needs only a user's history, so it serves new users
/// too. Thread-safe.
/// </summary>
public sealed class EdgeRecommender : IDisposable
{
    /// <summary>The metadata that lists the items whose padding or zeros tell them from others.</summary>
    internal const string ExactItemsKey = "skein.exact_items";

    /// <summary>The metadata that says that the graph knows the other items without their zeros, and not only without padding.</summary>
    internal const string TrimsZerosKey = "skein.trims_zeros";

    private const string ItemsOutput = "recommendations", ScoresOutput = "scores";

    private readonly OnnxModel model;

    // Null for an export whose graph knows one spelling of each item.
    private readonly HashSet<string?>? exactItems;
    private readonly bool trimsZeros;

    internal EdgeRecommender(OnnxModel model)
    {
        this.model = model;
        exactItems = model.ReadMetadata(ExactItemsKey, static items => items?.AsArray().Select(static item => (string?)item).ToHashSet());
        trimsZeros = model.Metadata.ContainsKey(TrimsZerosKey);
        if (model.Outputs.Select(static output => (output.Name, output.ElementType))
            .SequenceEqual([(ItemsOutput, typeof(string)), (ScoresOutput, typeof(float))])) return;
        throw new InvalidDataException(
            $"{model.Name} is not a recommender from 'skein export': its outputs are "
            + string.Join(", ", model.Outputs.Select(static output => output.Name)));
    }

    /// <inheritdoc cref="OnnxModel.Open(string, int)"/>
    public static EdgeRecommender Open(string path, int threads = 0) =>
        OnnxModel.Open(path, threads).HandTo(static model => new EdgeRecommender(model));

    /// <summary>Returns the best items for a user whose interactions all have the training data's median weight.</summary>
    /// <inheritdoc cref="RecommendWeighted"/>
    public IReadOnlyList<Recommendation> Recommend(IEnumerable<string> history, int top = 10)
    {
        ArgumentNullException.ThrowIfNull(history);
        return Run([.. history.Select(item => (Respell(item), float.NaN))], top);
    }

    /// <summary>Returns the best items for a user whose interactions have weights, 0 or more, like those of <c>--target</c>.</summary>
    /// <param name="history">
    /// The user's items, spelled as in the training data, with any padding; 1002.0 is 1002. Repeats add up, and unknown items are ignored.
    /// Without any known item, the result is the most popular ones.
    /// </param>
    /// <param name="top">The number of items to return, 1 or more.</param>
    /// <returns>Items outside the history, best first; fewer than <paramref name="top"/> only if no others are left.</returns>
    /// <exception cref="ArgumentException">A weight is negative or not finite, or <paramref name="top"/> is below 1.</exception>
    public IReadOnlyList<Recommendation> RecommendWeighted(IEnumerable<(string Item, float Weight)> history, int top = 10)
    {
        ArgumentNullException.ThrowIfNull(history);
        (string Item, float Weight)[] all = [.. history];
        return Array.FindIndex(all, static one => one.Weight is not (>= 0 and <= float.MaxValue)) is >= 0 and var bad
            ? throw new ArgumentException($"the weight of '{all[bad].Item}' is {all[bad].Weight}: it must be 0 or more", nameof(history))
            : Run(Array.ConvertAll(all, one => (Respell(one.Item), one.Weight)), top);
    }

    /// <summary>Frees the model.</summary>
    public void Dispose() => model.Dispose();

    /// <summary>Runs the model. A weight of NaN stands for the median.</summary>
    internal Recommendation[] Run((string Item, float Weight)[] history, int top)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(top, 1);
        // No item is spelled as the empty string, and the graph needs one.
        if (history.Length == 0) history = [("", 0)];
        IReadOnlyDictionary<string, OnnxTensor> outputs = model.Run(new Dictionary<string, OnnxTensor>
        {
            ["items"] = new(Array.ConvertAll(history, static one => one.Item), history.Length),
            ["weights"] = new(Array.ConvertAll(history, static one => one.Weight), history.Length),
            ["top"] = new(new long[] { top }, 1),
        });
        (string[] items, float[] scores) = (outputs[ItemsOutput].As<string>(), outputs[ScoresOutput].As<float>());
        return [.. items.Zip(scores, static (item, score) => new Recommendation(item, score))];
    }

    private string Respell(string item)
    {
        if (exactItems?.Contains(item) != false) return item;
        string bare = CellText.Unpad(item);
        return trimsZeros && !exactItems.Contains(bare) ? CategorySpellings.TrimZeros(bare) : bare;
    }
}

/// <summary>An item that an <see cref="EdgeRecommender"/> has chosen.</summary>
public sealed class Recommendation
{
    internal Recommendation(string item, float score) => (Item, Score) = (item, score);

    /// <summary>The item, spelled as in the training data.</summary>
    public string Item { get; }

    /// <summary>The predicted preference, mostly from 0 to 1; for a user without a known item, the share of users that have it.</summary>
    public float Score { get; }
}
