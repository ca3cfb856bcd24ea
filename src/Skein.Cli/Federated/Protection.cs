using System.CommandLine;
using Skein.Federated;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.Accounting;
using Skein.Federated.Privacy.Noise;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Cli.Federated;

/// <summary>The privacy options of a run, as given on the command line and stored in a simulation's <c>config.json</c>.</summary>
/// <param name="Scope">The protected unit; null without differential privacy.</param>
/// <param name="NoiseMultiplier">Null to derive it from the budget.</param>
/// <param name="TargetEpsilon">The budget; null for none.</param>
/// <param name="Delta">The δ of the guarantee.</param>
/// <param name="Clip">The clipping norm; null for an adaptive norm.</param>
/// <param name="SecureAggregation">Whether the server sees only the sum of the updates.</param>
/// <param name="NoiseSeed">The seed of a simulation's noise; null for the system's cryptographic generator.</param>
internal sealed record Protection(
    PrivacyScope? Scope, double? NoiseMultiplier, double? TargetEpsilon, double Delta, double? Clip, bool SecureAggregation,
    long? NoiseSeed)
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

    public static readonly Option<bool> ChangeBudget = NewOption.Flag(
        "--change-budget", "Replace the privacy budget stored in --state with this --target-epsilon, or remove it if there is none");

    public static IReadOnlyList<Option> Options { get; } =
        [PrivacyCommand.Noise, PrivacyCommand.Budget, DeltaOption, ClipOption, ScopeOption, DeviceSamplesOption, Secure, ThreatModelOption];

    /// <summary>The kind of server that secure aggregation withstands.</summary>
    public ThreatModel ThreatModel { get; init; }

    /// <summary>The public number of samples per client; null if it was not given.</summary>
    public int? DeviceSamples { get; init; }

    private double Budget => TargetEpsilon ?? double.PositiveInfinity;

    /// <exception cref="UsageException">A value is invalid, or options conflict.</exception>
    public static Protection Read(ParseResult parsed)
    {
        Protection protection = ReadNoise(parsed) with
        {
            ThreatModel = ReadThreatModel(parsed),
            DeviceSamples = parsed.GetValue(DeviceSamplesOption),
        };
        if (parsed.IsWritten(ThreatModelOption) && !protection.SecureAggregation)
        {
            throw new UsageException($"{ThreatModelOption.Name} requires {Secure.Name}");
        }

        if (protection.DeviceSamples is not { } samples) return protection;
        Usage.AtLeast(DeviceSamplesOption.Name, samples, 1);
        return protection.Scope == PrivacyScope.Samples
            ? protection
            : throw new UsageException($"{DeviceSamplesOption.Name} requires {ScopeOption.Name} samples");
    }

    /// <exception cref="UsageException">The threat model is unknown.</exception>
    public static ThreatModel ReadThreatModel(ParseResult parsed) =>
        Usage.OneOf("threat model", parsed.GetRequiredValue(ThreatModelOption), [Active, HonestButCurious]) == Active
            ? ThreatModel.Active
            : ThreatModel.HonestButCurious;

    /// <exception cref="UsageException">The kind of privacy is unknown.</exception>
    public static PrivacyScope ParseScope(string text) =>
        Enum.Parse<PrivacyScope>(Usage.OneOf("kind of privacy", text, ["clients", "updates", "samples"]), ignoreCase: true);

    /// <summary>Creates the differential privacy of a simulation; null without noise.</summary>
    /// <param name="asked">The simulation.</param>
    /// <param name="samples">The number of samples per client.</param>
    /// <exception cref="UsageException">Clients are selected by their sample counts.</exception>
    /// <exception cref="ArgumentException">No noise meets the budget, or a number is out of range.</exception>
    public DifferentialPrivacy? Create(SimulateOptions asked, double samples)
    {
        if (Scope is null) return null;
        if (asked.Conduct.Selection == "importance")
        {
            throw new UsageException("--selection importance reveals the clients' sample counts, so it cannot be used with noise");
        }

        double noise = NoiseFor(asked.Rounds, asked.Fraction, asked.CreateStrategy().Configure(asked.Local), samples);
        RandomBytes? random = NoiseSeed is { } seed ? new Random((int)(seed % int.MaxValue)).NextBytes : null;
        if (Clip is { } norm) return Create(noise, norm, population: null, random);
        AdaptiveNorm.NoiseForUpdates(noise, asked.Fraction * asked.Data.Clients);
        return new ClientPrivacy(noise, Delta, random) { AdaptiveClip = new AdaptiveNorm(random: random), Budget = Budget };
    }

    /// <summary>Creates the differential privacy of a coordinator, whose noise is never seeded; null without noise.</summary>
    /// <param name="rounds">The number of rounds.</param>
    /// <param name="fraction">The fraction of the devices that each round selects.</param>
    /// <param name="devices">The number of devices in the federation; null for those that are connected.</param>
    /// <param name="local">The local training of a round.</param>
    /// <exception cref="UsageException">An option is missing, or works only in simulations.</exception>
    /// <exception cref="ArgumentException">No noise meets the budget, or a number is out of range.</exception>
    public DifferentialPrivacy? CreateForDevices(int rounds, double fraction, int? devices, LocalTraining local)
    {
        if (Scope is null) return null;
        if (Clip is not { } norm)
        {
            throw new UsageException($"{ClipOption.Name} {Adaptive} works only in skein federated simulate: pass a number");
        }

        return Scope == PrivacyScope.Samples && DeviceSamples is null
            ? throw new UsageException($"{ScopeOption.Name} samples needs a sample count per device: pass {DeviceSamplesOption.Name}")
            : Create(NoiseFor(rounds, fraction, local, DeviceSamples ?? 0), norm, devices, random: null);
    }

    /// <exception cref="UsageException">The strategy needs individual updates, which this protection hides.</exception>
    public void Check(string name, FederatedStrategy strategy)
    {
        if ((SecureAggregation || Scope is PrivacyScope.Clients or PrivacyScope.Updates) && strategy.NeedsSingleUpdates is { } reason)
        {
            throw new UsageException(
                $"--strategy {name} cannot be used with {Secure.Name} or with noise on updates, because {reason}: use fedavg, for example");
        }
    }

    private static Protection ReadNoise(ParseResult parsed)
    {
        double? noise = parsed.GetValue(PrivacyCommand.Noise), budget = parsed.GetValue(PrivacyCommand.Budget);
        double delta = parsed.GetValue(DeltaOption);
        bool isSecure = parsed.GetValue(Secure);
        if (noise is null && budget is null)
        {
            return Array.Find((Option[])[ScopeOption, DeltaOption, ClipOption], parsed.IsWritten) is { } useless
                ? throw new UsageException($"{useless.Name} requires {PrivacyCommand.Noise.Name} or {PrivacyCommand.Budget.Name}")
                : new Protection(null, null, null, delta, null, isSecure, null);
        }

        PrivacyScope scope = ParseScope(parsed.GetRequiredValue(ScopeOption));
        string clip = parsed.GetRequiredValue(ClipOption);
        if (clip == Adaptive && (isSecure || scope != PrivacyScope.Clients))
        {
            throw new UsageException(
                $"{ClipOption.Name} {Adaptive} works only with {ScopeOption.Name} clients and without {Secure.Name}: pass a number");
        }

        return new Protection(
            scope, noise, budget, delta, clip == Adaptive ? null : ReadNorm(clip), isSecure,
            parsed.IsWritten(CommonOptions.Seed) ? parsed.GetValue(CommonOptions.Seed) : null);
    }

    private DifferentialPrivacy Create(double noise, double norm, int? population, RandomBytes? random) => Scope == PrivacyScope.Samples
        ? new SamplePrivacy(noise, Delta, random) { Clip = norm, Budget = Budget }
        : new ClientPrivacy(noise, Delta, random)
        {
            Clip = norm,
            Budget = Budget,
            IsLocal = Scope == PrivacyScope.Updates,
            Population = population,
        };

    private double NoiseFor(int rounds, double fraction, LocalTraining local, double samples)
    {
        if (NoiseMultiplier is { } given) return given;
        (double rate, int steps) = Scope switch
        {
            PrivacyScope.Clients => (fraction, 1),
            PrivacyScope.Updates => (1, 1),
            _ => SamplePrivacy.Plan(local, samples),
        };
        // Two clipped updates can be 2 × clip apart.
        double sensitivity = Scope == PrivacyScope.Updates ? 2 : 1;
        return sensitivity * PrivacyAccountant.NoiseFor(static () => new RenyiAccountant(), rate, (long)rounds * steps, Delta, Budget);
    }

    private static double ReadNorm(string text) => Numbers.TryParse(text, out double norm)
        ? norm
        : throw new UsageException($"{ClipOption.Name} is '{text}': pass a number or {Adaptive}");
}
