namespace Skein.Workloads.Recommending;

/// <summary>Warns if the weights of interactions look like ratings, because a low one still counts in an item's favour.</summary>
/// <remarks>Ratings are whole or half points on a scale that ends at 4 to 10, unless most of them are low, as quantities are.</remarks>
internal static class RatingCheck
{
    private const int ShortestScale = 4, LongestScale = 10;

    /// <summary>Returns the warning, or nothing.</summary>
    /// <param name="column">The column of the weights, or null.</param>
    /// <param name="weights">A sample of the positive weights, in ascending order.</param>
    public static Notice[] Warn(string? column, float[] weights)
    {
        // Repeated rows add up, so a few weights can exceed the scale.
        float[] usual = weights[..^(weights.Length / 50)];

        // Without any in the lower half of the scale, the bad ratings have been removed.
        if (column is null || usual is not [var lowest, .., var highest] || 2 * lowest > highest) return [];

        // Most quantities are small, whereas ratings reach the middle of their scale on average.
        bool isScale = highest is >= ShortestScale and <= LongestScale && usual.All(static weight => float.IsInteger(2 * weight));
        bool leansLow = usual.Average() < 0.45 * (lowest + highest);
        if (!isScale || leansLow) return [];
        return
        [
            new(NoticeCode.RatingsAsWeights,
                $"'{column}' looks like a rating, but is used as a weight, so even {lowest} counts as liking an item: set bad ratings "
                + "to 0, which only marks the item as seen, or predict ratings with --task regression"),
        ];
    }
}
