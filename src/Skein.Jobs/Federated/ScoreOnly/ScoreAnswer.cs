namespace Skein.Jobs.Federated.ScoreOnly;

/// <summary>A site's answer in a run that only scores, or the total of all sites' answers.</summary>
/// <param name="Sums">The result of <see cref="ScoringModel.Sum"/>.</param>
/// <param name="RowsLeftOut">The rows that were not scored, because a training has used them.</param>
/// <param name="DoubtfulSites">The sites whose scored rows have trained the model, or may have.</param>
/// <param name="Groups">The scored groups, or rows without groups. Each site counts only up to the schema's <c>min_count</c>.</param>
internal sealed record ScoreAnswer(long[] Sums, long RowsLeftOut, long DoubtfulSites, long Groups)
{
    /// <summary>The number of integers beside the <see cref="Sums"/>.</summary>
    public const int FurtherLength = 3;

    public static ScoreAnswer Read(long[] vector) => new(vector[..^FurtherLength], vector[^3], vector[^2], vector[^1]);

    public long[] ToVector() => [.. Sums, RowsLeftOut, DoubtfulSites, Groups];
}
