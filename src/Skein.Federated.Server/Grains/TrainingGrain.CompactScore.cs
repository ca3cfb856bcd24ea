using Skein.Federated.Devices.Scoring;
using Skein.Federated.Devices.Statistics;

namespace Skein.Federated.Server.Grains;

/// <summary>Opens the queries of a private run's or an edge fleet's score.</summary>
internal sealed partial class TrainingGrain
{
    /// <summary>Decides whether the next model gets a compact score. It spends nothing, so a restart may repeat it.</summary>
    private async Task PlanCompactScoreAsync(ICompactPlan plan)
    {
        CompactQuery? query = plan.Begin(hasNoise: options.ScoreNoise is not null);
        if (options.ScoreNoise is { } whole) query = AddNoise(query, whole);
        else if (!await LacksExactScorersAsync()) query = null;
        if (query != state.Scoring!.Compact) await ReplaceAsync(state with { Scoring = state.Scoring with { Compact = query } });
    }

    private CompactQuery? AddNoise(CompactQuery query, StatisticsNoise whole)
    {
        double progress = IsTrained ? 1 : (double)state.Completed / options.Rounds;
        double units = whole.Scope == PrivacyScope.Samples ? options.SamplesPerClient!.Value / CompactQuery.HeldOutOneIn : 1;
        int queries = query.IsCalibration ? 2 : 1;
        StatisticsNoise? noise = new ScoreBudget(whole).Allot(progress, state.Scoring!.SpentShare, queries, options.Clients, units);
        return noise is null ? null : query with { Noise = noise };
    }

    // A task's own sums say more, so they stay unless they would leave out most devices, or too many for a secure sum.
    private async Task<bool> LacksExactScorersAsync()
    {
        DeviceRecord?[] devices = await GrainFactory.DescribeAsync(ListReachable());
        int exact = devices.Count(static device => device?.Answers(isCompact: false) == true);
        int compact = devices.Count(static device => device?.Answers(isCompact: true) == true);
        return compact > 2 * exact || (compact > exact && exact < CountFewest(devices));
    }

    private int[] ListReachable()
    {
        IEnumerable<int> delivered = state.Last?.Round is { } last ? last.Members.Except(last.Dropped) : [];
        // A restart has cancelled the last round, and its members have yet to reconnect.
        if (state.Completed > options.Rounds && options.ScoreNoise is not null) delivered = state.Last!.Round.Members;
        return attendance.Available([.. delivered, .. state.Working, .. state.Scoring!.Answered]);
    }

    private async Task OpenCompactQueryAsync(ScoringStage stage, CompactQuery query)
    {
        int[] asked = ListReachable();
        DeviceRecord?[] devices = await GrainFactory.DescribeAsync(asked);
        int[] capable = [.. asked.Where((_, place) => devices[place]?.Answers(isCompact: true) == true)];
        await AskAsync(stage, QuerySample.Draw(capable, options, prefersAll: true), CountFewest(devices), query.Length, query);
    }
}
