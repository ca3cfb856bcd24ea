using System.CommandLine;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Cli.Federated;

/// <summary>The options that make up a run's <see cref="PrivacySettings"/>.</summary>
internal static class PrivacySyntax
{
    private const string Adaptive = "adaptive", Active = "active", HonestButCurious = "honest-but-curious";

    private static readonly Option<string> ScopeOption = NewOption.WithDefault(
        "--privacy", "clients|updates|samples",
        "What differential privacy protects: clients (each client's contribution, from anyone who sees the models), updates (each update, "
        + "also from the server) or samples (each client's individual samples)",
        "clients");

    private static readonly Option<double> DeltaOption = NewOption.WithDefault(
        "--delta", "D", "Delta of (epsilon, delta)-differential privacy; choose it well below 1 / the number of clients or samples", 1e-5);

    private static readonly Option<string> ClipOption = NewOption.WithDefault(
        "--clip", $"C|{Adaptive}", "Clipping norm for updates or per-sample gradients; adaptive tracks the median update norm", "1");

    private static readonly Option<bool> Secure = NewOption.Flag(
        "--secure-aggregation", "Use secure aggregation, so that the server sees only the sum of the updates");

    public static readonly Option<string> ThreatModelOption = NewOption.WithDefault(
        "--threat-model", $"{Active}|{HonestButCurious}",
        "Server that secure aggregation must withstand; honest-but-curious is weaker, and cheaper for hundreds of clients", Active);

    private static readonly Option<int?> DeviceSamplesOption = NewOption.Number<int?>(
        "--device-samples", "N", "Public estimate of the number of samples per client, for --privacy samples");

    private static readonly Option<double?> StatisticsNoise = NewOption.Number<double?>(
        "--statistics-noise", "Z",
        "Noise multiplier of a table's column statistics [default: 5 times --noise-multiplier, or a tenth of the budget]");

    public static IReadOnlyList<Option> Options { get; } =
    [
        PrivacyCommand.Noise, PrivacyCommand.Budget, DeltaOption, ClipOption, ScopeOption, DeviceSamplesOption, StatisticsNoise, Secure,
        ThreatModelOption,
    ];

    /// <exception cref="UsageException">A value is invalid, or an option lacks the one that it modifies.</exception>
    public static PrivacySettings Read(ParseResult parsed)
    {
        double? noise = parsed.GetValue(PrivacyCommand.Noise), budget = parsed.GetValue(PrivacyCommand.Budget);
        bool hasNoise = noise is not null || budget is not null;
        if (!hasNoise && Array.Find((Option[])[ScopeOption, DeltaOption, ClipOption, StatisticsNoise], parsed.IsWritten) is { } useless)
        {
            throw new UsageException($"{useless.Name} requires {PrivacyCommand.Noise.Name} or {PrivacyCommand.Budget.Name}");
        }

        if (parsed.IsWritten(ThreatModelOption) && !parsed.GetValue(Secure))
        {
            throw new UsageException($"{ThreatModelOption.Name} requires {Secure.Name}");
        }

        return new PrivacySettings
        {
            Scope = hasNoise ? ParseScope(parsed.GetRequiredValue(ScopeOption)) : null,
            NoiseMultiplier = noise,
            TargetEpsilon = budget,
            Delta = parsed.GetValue(DeltaOption),
            Clip = hasNoise ? ParseClip(parsed.GetRequiredValue(ClipOption)) : null,
            SecureAggregation = parsed.GetValue(Secure),
            NoiseSeed = hasNoise && parsed.IsWritten(CommonOptions.Seed) ? parsed.GetValue(CommonOptions.Seed) : null,
            ThreatModel = ReadThreatModel(parsed),
            DeviceSamples = parsed.GetValue(DeviceSamplesOption),
            StatisticsNoiseMultiplier = parsed.GetValue(StatisticsNoise),
        };
    }

    /// <exception cref="UsageException">The threat model is unknown.</exception>
    public static ThreatModel ReadThreatModel(ParseResult parsed) =>
        Usage.OneOf("threat model", parsed.GetRequiredValue(ThreatModelOption), [Active, HonestButCurious]) == Active
            ? ThreatModel.Active
            : ThreatModel.HonestButCurious;

    /// <exception cref="UsageException">The kind of privacy is unknown.</exception>
    public static PrivacyScope ParseScope(string text) =>
        Enum.Parse<PrivacyScope>(Usage.OneOf("kind of privacy", text, ["clients", "updates", "samples"]), ignoreCase: true);

    private static double? ParseClip(string text) =>
        text == Adaptive ? null
        : Usage.TryParseNumber(text, out double norm) ? norm
        : throw new UsageException($"{ClipOption.Name} is '{text}': pass a number or {Adaptive}");
}
