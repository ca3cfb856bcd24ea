namespace Skein.Workloads.Recommending;

/// <summary>
/// The items of the model that training starts from. ALS solves a vector from the present pairs alone, so a month of data would erase
/// a year. An item that now has fewer users therefore keeps its initial vector, in proportion to the missing ones.
/// </summary>
internal sealed class InitialItems
{
    private const double NotableShare = 0.25;

    private readonly int[] located;

    public InitialItems(InitialModel model, string[] catalog)
    {
        Ranker = RecommenderModel.RankerOf(model);
        located = Ranker.Locate(catalog);
        RecommenderOptions options = RecommenderOptions.Of(model.Description);
        Users = options.Users ?? CountUsers(options, Ranker.Popularity);
        Popularity = Array.ConvertAll(located, item => item < 0 ? 0 : (long)Math.Round((double)Ranker.Popularity[item] * Users));
    }

    public FoldInRanker Ranker { get; }

    /// <summary>The number of users that the model has learned from.</summary>
    public long Users { get; }

    /// <summary>The number of those who had each item of the new catalog.</summary>
    public long[] Popularity { get; }

    /// <summary>Moves each known item toward its initial vector by a share from 0 to 1.</summary>
    public void Restore(float[] items, Func<int, float> shareOf)
    {
        for (int item = 0; item < located.Length; item++)
        {
            if (located[item] < 0 || shareOf(item) is not (> 0 and var share)) continue;
            ReadOnlySpan<float> kept = Ranker.Factors[located[item]];
            Span<float> vector = items.AsSpan(item * kept.Length, kept.Length);
            for (int at = 0; at < kept.Length; at++) vector[at] = (share * kept[at]) + ((1 - share) * vector[at]);
        }
    }

    /// <summary>Returns the share of an item's users that is missing, given their present number.</summary>
    public float MissingShare(int item, long present) => present < Popularity[item] ? 1 - ((float)present / Popularity[item]) : 0;

    /// <summary>Returns a note if the data lacks much of the model's training data, and otherwise null.</summary>
    public string? Describe(long[] present) =>
        Popularity.Zip(present, static (then, now) => Math.Max(0.0, then - now)).Sum() / Popularity.Sum() is > NotableShare and var share
            ? $"the data lacks at least {100 * share:0}% of the initial model's interactions, so its items keep that share of their "
                + "vectors, which these metrics do not test: for the best model, train on the whole history"
            : null;

    // A model may not have stored the number, but it follows from the penalty of Alternation.ConstantsOf.
    private static long CountUsers(RecommenderOptions options, float[] shares)
    {
        double pairsPerUser = shares.Sum(), noise = options.Constants.Penalty / options.Regularization / (1 + options.Constants.Confidence);
        return (long)Math.Round(Math.Pow(noise - Math.Sqrt(pairsPerUser), 2) * shares.Count(static share => share > 0) / pairsPerUser);
    }
}
