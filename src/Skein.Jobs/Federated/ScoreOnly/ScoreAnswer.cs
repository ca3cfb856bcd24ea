namespace Skein.Jobs;

/// <summary>A site's answer in a run that only scores, or the total of all sites' answers.</summary>
/// <param name="Sums">The result of <see cref="ScoringModel.Sum"/>.</param>
/// <param name="RowsLeftOut">The rows that were not scored, because a training has used them.</param>
/// <param name="DoubtfulSites">The sites whose scored rows have trained the model, or may have.</param>
internal sealed record ScoreAnswer(long[] Sums, long RowsLeftOut, long DoubtfulSites)
{
    /// <summary>The number of integers beside the <see cref="Sums"/>.</summary>
    public const int FurtherLength = 2;

    public static ScoreAnswer Read(long[] vector) => new(vector[..^FurtherLength], vector[^2], vector[^1]);

    public long[] ToVector() => [.. Sums, RowsLeftOut, DoubtfulSites];
}
