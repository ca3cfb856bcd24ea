using System.Text.Json.Serialization;

namespace Skein.Federated.Devices.Statistics;

/// <summary>The columns whose statistics a federation computes before it trains. The plan is public: every device receives it.</summary>
/// <param name="Numbers">The columns whose mean and standard deviation are needed.</param>
/// <param name="Categories">The columns whose vocabulary is needed.</param>
internal sealed record StatisticsPlan(IReadOnlyList<NumberPlan> Numbers, IReadOnlyList<CategoryPlan> Categories)
{
    /// <summary>The longest category that devices can contribute to a vocabulary, in UTF-8 bytes. List longer ones in the plan.</summary>
    public const int LongestCategory = 100;

    /// <summary>
    /// The number of rows, over all devices, that a category needs to enter a vocabulary, and that a number column needs for its mean to
    /// be computed; 1 or more. Devices are never asked for anything rarer. Default 10.
    /// </summary>
    public int MinimumCount { get; init; } = 10;

    /// <summary>The largest number of categories that devices add to one vocabulary; the most frequent are kept. Default 1000.</summary>
    public int MaximumCategories { get; init; } = 1000;

    /// <summary>The number columns that also get a <see cref="NumberStatistics.Histogram"/>.</summary>
    internal IReadOnlyList<string> Histograms { get; init; } = [];

    /// <summary>Whether statistics without noise also find the <see cref="PooledStatistics.CategoriesWithEmptyCells"/>.</summary>
    internal bool FindsEmptyCells { get; init; }
}

/// <summary>A number column of a <see cref="StatisticsPlan"/>.</summary>
/// <param name="Name">The column's name.</param>
/// <param name="Minimum">A public lower bound. Differential privacy requires it, and clamps values to it; otherwise it is unused.</param>
/// <param name="Maximum">The matching upper bound.</param>
internal sealed record NumberPlan(string Name, double? Minimum = null, double? Maximum = null);

/// <summary>A category column of a <see cref="StatisticsPlan"/>.</summary>
/// <param name="Name">The column's name.</param>
/// <param name="Known">Public categories, which are in the vocabulary however often they occur.</param>
internal sealed record CategoryPlan(string Name, IReadOnlyList<string> Known)
{
    /// <summary>Whether the categories are the tokens of a text or sequence, which edge devices cannot find. Default false.</summary>
    public bool HasTokens { get; init; }
}

/// <summary>The statistics of all devices' rows together.</summary>
/// <param name="Rows">The number of rows; null under differential privacy.</param>
/// <param name="Numbers">The statistics of each number column, by name.</param>
/// <param name="Categories">Each category column's known and frequent categories in ordinal order, by name.</param>
internal sealed record PooledStatistics(
    long? Rows, IReadOnlyDictionary<string, NumberStatistics> Numbers, IReadOnlyDictionary<string, IReadOnlyList<string>> Categories)
{
    /// <summary>Whether a stored survey has left the histograms out, because one of its devices could not count them.</summary>
    [JsonInclude]
    internal bool HasEarlierDevices { get; init; }

    /// <summary>The category, text and sequence columns in which some device has a row without a value.</summary>
    [JsonInclude]
    internal IReadOnlyList<string> CategoriesWithEmptyCells { get => field ?? []; init; }

    /// <summary>Whether the run does without logarithmic scales. The coordinator stores this separately.</summary>
    internal bool NeedsPlainScales { get; init; }
}

/// <summary>
/// The statistics of a number column. With too few values, or too much noise, they are the middle of the plan's range and a quarter of
/// its width, or 0 and 1 without a range.
/// </summary>
/// <param name="Count">The number of values that are not missing; null under differential privacy.</param>
/// <param name="Mean">Their mean.</param>
/// <param name="Deviation">Their population standard deviation.</param>
internal sealed record NumberStatistics(long? Count, double Mean, double Deviation)
{
    /// <summary>The filled buckets in ascending order; null under differential privacy, and with too few values.</summary>
    [JsonInclude]
    internal HistogramBucket[]? Histogram { get; init; }
}

/// <summary>The number of values from one float32 to another, inclusive.</summary>
internal sealed record HistogramBucket(float First, float Last, long Count);
