using Skein.Federated.Privacy;
using Skein.Federated.Server.Storage;
using static System.FormattableString;

namespace Skein.Federated.Server.Grains;

/// <summary>The settings that decide a training's bits, so that it cannot go on with others.</summary>
/// <param name="Text">A line for each.</param>
internal sealed record TrainingOrigin(string Text)
{
    /// <summary>Returns those of a training that begins with this model.</summary>
    public static TrainingOrigin Of(GlobalModel model, FederatedServerOptions options)
    {
        FederatedStrategy strategy = options.CreateStrategy();
        DifferentialPrivacy? privacy = options.CreatePrivacy?.Invoke();
        var clients = privacy as ClientPrivacy;
        FormattableString[] settings =
        [
            $"seed {options.Seed}",
            $"the first model {CoordinatorStore.HashOf(model.Read())}",
            $"{strategy.GetType().Name}({string.Join(", ", strategy.Settings.Select(static number => Invariant($"{number}")))})",
            $"{options.Local.Epochs} local epochs",
            $"batch size {options.Local.BatchSize}",
            $"learning rate {options.Local.LearningRate}",
            $"fraction {options.Fraction}",
            $"over-selection {options.OverSelection}",
            $"compression {options.Compression?.ToString() ?? "none"}",
            $"model compression {options.ModelCompression?.ToString() ?? "none"}",
            $"{(options.SecureAggregation ? "secure" : "plain")} aggregation",
            $"privacy for {(privacy is null ? "nobody" : clients is null ? "samples" : clients.IsLocal ? "updates" : "clients")}",
            $"noise multiplier {privacy?.NoiseMultiplier}, clip {privacy?.Clip} and delta {privacy?.Delta}",
            $"noise for a population of {(privacy is SamplePrivacy ? options.SamplesPerClient : clients?.Population)}",
        ];
        return new TrainingOrigin(string.Join('\n', settings.Select(Invariant)));
    }

    /// <summary>Returns why a training cannot go on with these settings that has begun with those; null when it can.</summary>
    public string? ConflictWith(string begun) => begun.Split('\n').Zip(Text.Split('\n'))
        .Where(static pair => pair.First != pair.Second)
        .Select(static pair => $"the state is that of another training, with {pair.First} and not {pair.Second}: "
            + "give the same options again, or an empty state")
        .FirstOrDefault();
}
