using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Statistics;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Tells devices which noisy messages a private run asks of them. Thread-safe.</summary>
internal sealed class PrivacyAnnouncement(ModelSlot model, TrainingWatch watch, FederatedServerOptions options)
{
    private readonly PrivacyPlan? whole = PlanWholeRun(model.Plan, options);

    /// <summary>Returns the noise that devices add in a round, and its secure sum; null if the round has no protection.</summary>
    public static Protection? DescribeRound(RoundPrivacy? privacy, SecureSum? sum, FederatedServerOptions options)
    {
        if (privacy is null && sum is null) return null;
        var protection = new Protection { Sum = sum };
        if (privacy is { Scope: PrivacyScope.Samples })
        {
            protection.Steps = new NoisySteps
            {
                Count = (int)privacy.Steps,
                SamplingRate = privacy.SamplingRate,
                Clip = privacy.Clip,
                Multiplier = privacy.NoiseMultiplier,
                ExpectedBatch = privacy.SamplingRate * options.SamplesPerClient!.Value,
            };
        }
        else if (privacy is not null && (privacy.Scope == PrivacyScope.Updates || sum is not null))
        {
            bool isLocal = privacy.Scope == PrivacyScope.Updates;
            protection.Noise = new Noise { Clip = privacy.Clip, Multiplier = privacy.NoiseMultiplier, IsLocal = isLocal };
        }

        return protection;
    }

    /// <summary>Returns the plan of the rest of the run; null without differential privacy.</summary>
    public PrivacyPlan? DescribeRest()
    {
        if (whole is null) return null;
        PrivacyPlan rest = whole.Clone();
        if (model.Filled.IsCompleted) rest.Queries = 0;
        if (!watch.Started.IsCompleted) return rest;
        TrainingView view = watch.Current;
        rest.CompletedRounds = view.Rounds;
        rest.LastRound = view.LastRound;
        rest.HasOpenRound = view.Open is not null;
        return rest;
    }

    private static PrivacyPlan? PlanWholeRun(StatisticsPlan? statistics, FederatedServerOptions options)
    {
        if (options.CreatePrivacy?.Invoke() is not { } privacy) return null;
        SecureSum? sum = options.SecureAggregation ? new() : null;
        int sites = CountFewestSites(options);
        double sampled = FederatedSimulation.ClientsOf(sites, Math.Min(1, options.Fraction * options.OverSelection));
        var plan = new PrivacyPlan
        {
            Round = DescribeRound(PrivacyTerms.PlanRound(privacy, options), sum, options),
            LastRound = PrivacyTerms.FindLastRound(new TrainingState(), options),
            Sites = sites,
            SelectionRate = privacy is ClientPrivacy ? options.Fraction : Math.Max(options.Fraction, sampled / sites),
            Delta = privacy.Delta,
            IsStanding = options.PublishEvery is not null || options.RoundInterval is not null,
        };
        if (options.ScoreNoise is { } score) plan.Score = NoisyAnswer.DescribeProtection(score, sum);
        if (statistics is null) return plan;

        // The second query only spells categories.
        plan.Queries = statistics.Categories.Count > 0 ? StatisticsNoise.Queries : 1;
        plan.Query = NoisyAnswer.DescribeProtection(privacy.NoiseOfStatistics(options.SecureAggregation), sum);
        return plan;
    }

    // The fewer sites a round draws from, the more often it selects each.
    private static int CountFewestSites(FederatedServerOptions options)
    {
        int needed = TrainingGrain.CountUpdatesToOpen(options);
        double toOpen = needed == 1 ? 1 : Math.Ceiling((needed - 0.5) / options.Fraction);
        return (int)Math.Max(options.Clients, toOpen);
    }
}
