using Skein.Federated.Devices.Updates;

namespace Skein.Federated.Server;

/// <summary>Checks a coordinator's options for ranges and conflicts.</summary>
internal static class OptionChecks
{
    /// <exception cref="ArgumentException">An option is out of range, or two options conflict.</exception>
    public static void Check(FederatedServerOptions options)
    {
        string? problem = options switch
        {
            { Rounds: < 1, OnlyScores: false } => $"Rounds must be at least 1, but is {options.Rounds}",
            { MinimumClients: < 1 } => $"MinimumClients must be at least 1, but is {options.MinimumClients}",
            { Fraction: not (> 0 and <= 1) } => $"Fraction must be in (0, 1], but is {options.Fraction}",
            { OverSelection: not (>= 1 and < double.PositiveInfinity) } =>
                $"OverSelection must be finite and at least 1, but is {options.OverSelection}",
            { Local: not { Epochs: >= 1, BatchSize: >= 1, LearningRate: > 0 and < double.PositiveInfinity } } =>
                $"all settings of {options.Local} must be positive",
            { PublishEvery: < 1 } => $"PublishEvery must be at least 1, but is {options.PublishEvery}",
            { RoundInterval.TotalDays: <= 0 or > 30 } =>
                $"RoundInterval must be above 0 and at most 30 days, but is {options.RoundInterval}",
            _ when options.RoundTime <= TimeSpan.Zero => $"RoundTime must be positive, but is {options.RoundTime}",
            _ => null,
        };
        if ((problem ?? FindConflict(options)) is { } found) throw new ArgumentException(found, nameof(options));
    }

    /// <summary>Returns the refusal of a strategy that gives the members of a secure sum different proximities.</summary>
    public static string DescribeUnequalProximities(FederatedStrategy strategy) =>
        $"{strategy.GetType().Name} gives clients different values of {nameof(GradientTerm.Proximity)}, but the members of a secure sum "
        + "must all train with the same settings: give all clients the same value, or turn secure aggregation off";

    private static bool HasUnequalProximities(FederatedStrategy strategy, int clients) =>
        Enumerable.Range(0, clients).Select(client => strategy.TermOf(client)?.Proximity ?? 0).Distinct().Count() > 1;

    private static string? FindConflict(FederatedServerOptions options)
    {
        FederatedStrategy strategy = options.CreateStrategy();
        DifferentialPrivacy? privacy = options.CreatePrivacy?.Invoke();
        string name = strategy.GetType().Name;
        bool needsAll = privacy is ClientPrivacy || options.SecureAggregation;
        return options switch
        {
            _ when strategy.NeedsSimulation is { } reason => $"{name} works in simulations only: {reason}",
            _ when strategy.NeedsSgd is { } assumption && strategy.Configure(options.Local).Optimizer != LocalTraining.Sgd =>
                $"{name} works only with plain SGD on the clients, because {assumption}",
            _ when needsAll && strategy.NeedsSingleUpdates is { } need =>
                $"{name} cannot be used with secure aggregation or client-level privacy: {need}",
            { PublishEvery: not null } when strategy.Personalization is not null =>
                $"the sites of {name} keep personal models, so it has none to publish: remove --publish-every, or use another strategy",
            { PublishEvery: not null, Refits: true } => "--refit trains models without a score: remove it, or --publish-every",
            { PublishEvery: not null } or { RoundInterval: not null } or { AlwaysPublish: true }
                when options.GrowsTrees || options.OnlyScores =>
                "--publish-every, --always-publish and --round-interval need a network's rounds: remove them for trees and --rounds 0",
            { SecureAggregation: true } when HasUnequalProximities(strategy, Math.Max(options.Clients, options.MinimumClients)) =>
                DescribeUnequalProximities(strategy),
            { OverSelection: > 1 } when needsAll => "over-selection cannot be used with secure aggregation or client-level privacy",
            { SecureAggregation: true, Compression: not null } =>
                "compression of updates cannot be used with secure aggregation, which masks every value",
            { Fraction: < 1 } or { OverSelection: > 1 } when strategy.BufferSize is not null =>
                $"{name} is asynchronous and uses all devices: set the fraction and over-selection to 1",
            { SamplesPerClient: not >= 1 } when privacy is SamplePrivacy =>
                $"sample-level privacy needs the expected number of samples per device: set {nameof(options.SamplesPerClient)}",
            _ when privacy is ClientPrivacy { AdaptiveClip: not null } =>
                $"{nameof(ClientPrivacy.AdaptiveClip)} works only in simulations: set a fixed {nameof(ClientPrivacy.Clip)}",
            _ when !options.Allow(privacy) =>
                $"with a noise multiplier of {privacy!.NoiseMultiplier} one round alone costs more than an epsilon of {privacy.Budget}: "
                + "raise the noise multiplier or the budget",
            _ => null,
        };
    }
}
