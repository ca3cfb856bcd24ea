namespace Skein.Federated;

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
