using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Privacy.Accounting;

namespace Skein.Federated.Server.Grains;

/// <summary>
/// The rules for a run's stored privacy budget. A restart without a budget keeps the stored one, a run without one adopts the budget it is
/// given, and any other change has to be explicit.
/// </summary>
internal static class PrivacyTerms
{
    /// <summary>Returns whether starting with these settings would change the stored budget.</summary>
    public static bool Change(TrainingState state, TrainingOrigin asked) => asked.Budget != state.Budget
        // A state may record that its budget is spent, but not what it was.
        && (asked.ChangesBudget || (asked.Budget is not null && state is not { Budget: null, IsSpent: true }));

    /// <summary>Returns why the budget cannot be changed as asked; null if it can, or stays the same.</summary>
    public static string? Conflict(TrainingState state, TrainingOrigin asked, bool isRunning) =>
        !Change(state, asked) ? null
        : state.Budget is not null && !asked.ChangesBudget
            ? $"the state's privacy budget is an epsilon of {state.Budget}, not {asked.Budget}: pass the same budget, or add "
                + $"--change-budget ({nameof(FederatedServerOptions.ChangesBudget)}) to replace it"
        : isRunning ? "the privacy budget cannot change while another coordinator process is running on this state: stop it first"
        : null;

    /// <summary>Returns the state with the new budget. A run that had spent a lower budget continues.</summary>
    public static TrainingState Apply(TrainingState state, TrainingOrigin asked) =>
        state with { Origin = asked.Text, Budget = asked.Budget, IsSpent = state.IsSpent && asked.Budget <= state.Budget };

    /// <summary>Returns the sampling and the noise of a round, without its epsilon.</summary>
    public static RoundPrivacy PlanRound(DifferentialPrivacy privacy, FederatedServerOptions options)
    {
        var round = new RoundPrivacy(PrivacyScope.Updates, 1, privacy.NoiseMultiplier, Steps: 1, privacy.Clip, privacy.Delta, Epsilon: 0);
        if (privacy is ClientPrivacy { IsLocal: true }) return round;
        if (privacy is ClientPrivacy) return round with { Scope = PrivacyScope.Clients, SamplingRate = options.Fraction };
        (double rate, int steps) = SamplePrivacy.Plan(options.CreateStrategy().Configure(options.Local), options.SamplesPerClient!.Value);
        return round with { Scope = PrivacyScope.Samples, SamplingRate = rate, Steps = steps };
    }

    /// <summary>Returns the last round that the options, their budget and the stored one allow.</summary>
    public static int FindLastRound(TrainingState state, FederatedServerOptions options)
    {
        if (options.CreatePrivacy?.Invoke() is not { } privacy) return options.Rounds;
        double budget = Math.Min(privacy.Budget, state.Budget ?? double.PositiveInfinity);
        RoundPrivacy next = PlanRound(privacy, options);
        RoundPrivacy beforeRounds = next with
        {
            Steps = 0,
            StatisticsNoiseMultiplier = privacy.StatisticsNoiseMultiplier,
            ScoreNoiseMultiplier = options.ScoreNoise?.Multiplier,
        };
        var accountant = new RenyiAccountant();
        foreach (RoundPrivacy spent in state.Spent.DefaultIfEmpty(beforeRounds)) spent.SpendOn(accountant);

        var mechanism = new SampledGaussian(next.SamplingRate, next.NoiseMultiplier);
        long steps = RoundPrivacy.AccountedSteps(next.Scope, next.Steps);
        return state.Completed + Bisection.FindLargest(
            options.Rounds - state.Completed, rounds => accountant.CostWith(mechanism, steps * rounds, privacy.Delta).Epsilon <= budget);
    }

    /// <summary>Warns whenever the connected devices outgrow the population by which sums are divided, or fall below half.</summary>
    public static void WarnOfPopulation(ClientPrivacy? privacy, int present, TrainingState state, ILogger logger)
    {
        if (privacy?.Population is not { } population) return;
        if (2 * present < population && 2 * (state.Expected ?? population) >= population)
        {
            logger.LogWarning(
                "only {Present} of {Population} devices (--clients) are connected, so a round has less signal for the same noise. Only "
                + "strategies such as fedadam and fednorm keep their step size: use one, or set --clients to the number usually online",
                present, population);
        }

        if (present <= Math.Max(population, state.Expected ?? 0)) return;
        logger.LogWarning(
            "{Present} devices are connected, but sums are divided by a population of {Population} (--clients): each round moves the model "
            + "{Factor:0.##} times as far as the mean update", present, population, (double)present / population);
    }
}
