using Skein.Federated.Clients;

namespace Skein.Federated.Strategies;

/// <summary>
/// Aggregates updates that end with <see cref="RunningStatistics"/>. The strategy gets only the parameters, because a server optimizer's
/// step could make a variance negative. The statistics become the clients' mean, weighted by samples, or their median if the strategy is
/// robust. Nothing is kept between rounds.
/// </summary>
internal sealed class StatisticsAveraging : FederatedStrategy
{
    private readonly FederatedStrategy ofParameters;
    private readonly FederatedStrategy ofStatistics;
    private readonly int statistics;

    private StatisticsAveraging(FederatedStrategy strategy, int statistics)
    {
        ofParameters = strategy;
        ofStatistics = strategy is RobustStrategy ? new Median() : new FedAvg();
        this.statistics = statistics;
    }

    public override int MinimumUpdates => ofParameters.MinimumUpdates;

    /// <summary>Returns what receives a round's updates and completes it, for vectors that end with so many statistics.</summary>
    public static FederatedStrategy Around(FederatedStrategy strategy, int statistics) =>
        statistics == 0 ? strategy : new StatisticsAveraging(strategy, statistics);

    /// <summary>Returns whether measured statistics may replace the averaged ones. Their sum limits no client's influence.</summary>
    public static bool AllowsMeasuring(FederatedStrategy strategy, int? maxClientWeight) =>
        strategy is not RobustStrategy && maxClientWeight is null;

    /// <summary>Ends a model with the mean of the measured statistics; returns false if their total has no valid weight.</summary>
    /// <param name="total">The <see cref="FixedPointSum"/> of the clients' statistics, followed by its weight.</param>
    /// <param name="model">The vector of parameters and statistics.</param>
    public static bool ApplyMeasured(ReadOnlySpan<long> total, Span<float> model)
    {
        if (total[^1] is < 1 or > FixedPointSum.LargestWeight) return false;
        var sum = new FixedPointSum();
        sum.Add(total[..^1], total[^1]);
        sum.TakeMean(model[^(total.Length - 1)..]);
        return true;
    }

    public override void Complete(Span<float> model, Span<float> change)
    {
        ofParameters.Complete(model[..^statistics], change[..^statistics]);
        change[^statistics..].CopyTo(model[^statistics..]);
    }

    protected override void Add(ClientUpdate update)
    {
        ofParameters.Receive(update with { Change = update.Change[..^statistics] });
        ofStatistics.Receive(update with { Change = update.Change[^statistics..] });
    }

    protected override void Aggregate(Span<float> model)
    {
        ofParameters.Complete(model[..^statistics]);
        model[^statistics..].Clear();
        ofStatistics.Complete(model[^statistics..]);
    }
}
