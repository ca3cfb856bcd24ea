using Skein.Federated.Privacy;

namespace Skein.Federated.Server;

/// <summary>Checks a coordinator's options for ranges and conflicts.</summary>
internal static class OptionChecks
{
    /// <exception cref="ArgumentException">An option is out of range, or two options conflict.</exception>
    public static void Check(FederatedServerOptions options)
    {
        string? problem = options switch
        {
            { Rounds: < 1 } => $"Rounds must be at least 1, but is {options.Rounds}",
            { MinimumClients: < 1 } => $"MinimumClients must be at least 1, but is {options.MinimumClients}",
            { Fraction: not (> 0 and <= 1) } => $"Fraction must be in (0, 1], but is {options.Fraction}",
            { OverSelection: not (>= 1 and < double.PositiveInfinity) } =>
                $"OverSelection must be finite and at least 1, but is {options.OverSelection}",
            { Local: not { Epochs: >= 1, BatchSize: >= 1, LearningRate: > 0 and < double.PositiveInfinity } } =>
                $"all settings of {options.Local} must be positive",
            _ when options.RoundTime <= TimeSpan.Zero => $"RoundTime must be positive, but is {options.RoundTime}",
            _ => null,
        };
        if (problem is not null) throw new ArgumentException(problem, nameof(options));
        FederatedStrategy strategy = options.CreateStrategy();
        if (strategy.NeedsSimulation is { } reason)
        {
            throw new ArgumentException($"{strategy.GetType().Name} works in simulations only: {reason}", nameof(options));
        }

        if (strategy.NeedsSgd is { } assumption && strategy.Configure(options.Local).Optimizer != LocalTraining.Sgd)
        {
            throw new ArgumentException(
                $"{strategy.GetType().Name} works only with plain SGD on the clients, because {assumption}", nameof(options));
        }

        DifferentialPrivacy? privacy = options.CreatePrivacy?.Invoke();
        bool needsAll = privacy is ClientPrivacy || options.SecureAggregation;
        if (needsAll && strategy.NeedsSingleUpdates is { } need)
        {
            throw new ArgumentException(
                $"{strategy.GetType().Name} cannot be used with secure aggregation or client-level privacy: {need}", nameof(options));
        }

        if (options.OverSelection > 1 && needsAll)
        {
            throw new ArgumentException(
                "over-selection cannot be used with secure aggregation or client-level privacy", nameof(options));
        }

        if (options is { SecureAggregation: true, Compression: not null })
        {
            throw new ArgumentException(
                "compression of updates cannot be used with secure aggregation, which masks every value", nameof(options));
        }

        if (strategy.BufferSize is not null && (options.Fraction < 1 || options.OverSelection > 1))
        {
            throw new ArgumentException(
                $"{strategy.GetType().Name} is asynchronous and uses all devices: set the fraction and over-selection to 1",
                nameof(options));
        }

        if (privacy is SamplePrivacy && options.SamplesPerClient is not >= 1)
        {
            throw new ArgumentException(
                $"sample-level privacy needs the expected number of samples per device: set {nameof(options.SamplesPerClient)}",
                nameof(options));
        }

        if (privacy is ClientPrivacy { AdaptiveClip: not null })
        {
            throw new ArgumentException(
                $"{nameof(ClientPrivacy.AdaptiveClip)} works only in simulations: set a fixed {nameof(ClientPrivacy.Clip)}",
                nameof(options));
        }

        if (!options.Allow(privacy))
        {
            throw new ArgumentException(
                $"with a noise multiplier of {privacy!.NoiseMultiplier} one round alone costs more than an epsilon of {privacy.Budget}: "
                + "raise the noise multiplier or the budget", nameof(options));
        }
    }
}
