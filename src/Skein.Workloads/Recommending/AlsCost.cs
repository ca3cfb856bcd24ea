using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Recommending;

/// <summary>Estimates the cost of ALS, by solving the vectors of some of this rank's users.</summary>
internal static class AlsCost
{
    private const int SampledUsers = 200, HopsPerStep = 12;

    // The search's trials take about so many steps of the final fit, and the job has about so many fits' worth of work to run at once.
    private const int StepsOfSearch = 10, TeamsOfSearch = 4;
    private const double FitsOfSearch = 2;

    /// <summary>Returns null if this rank has no pairs to time.</summary>
    public static FitCost? Measure(RecommendData data, int steps)
    {
        LogSummary log = data.Log;
        SparseRows own = data.Shard.Training;
        int users = Math.Min(SampledUsers, own.Count);
        int pairs = own.Starts[users] - own.Starts[0];
        if (pairs == 0) return null;

        var factors = new FixedFactors(new float[log.Catalog.Length * data.Factors], new(data.Factors, 1, 1, log.TypicalWeight));
        var vector = new float[data.Factors];
        double seconds = StepTimer.Measure(() =>
        {
            for (int user = 0; user < users; user++) factors.Solve(own[user], vector);
        });

        // A step reads every pair twice: for its user, and for its item.
        double sampledWork = pairs + (AlsSearch.WorkPerVector * users);
        double allWork = AlsSearch.CountWork(log) + log.Rows;
        int[] usersOfItems = own.Transpose(log.Catalog.Length).Sizes();
        long sentVectors = usersOfItems.Sum(static count => 1L + Math.Min(count, UserSums.UsersToHalve));
        bool searches = AlsSearch.IsWanted(data.Options, log);
        return new(searches ? steps + StepsOfSearch : steps, seconds * allWork / sampledWork)
        {
            Hops = HopsPerStep,
            Bytes = (double)sentVectors * data.Factors * sizeof(float),
            Fits = searches ? FitsOfSearch : 1,
            MaxTeams = searches ? TeamsOfSearch : 1,
        };
    }
}
