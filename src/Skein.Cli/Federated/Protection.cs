using System.CommandLine;
using MathNet.Numerics.Distributions;
using Skein.Federated;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.Accounting;
using Skein.Federated.Privacy.Noise;

namespace Skein.Cli.Federated;

/// <summary>The protection of clients, as it was asked for and as a simulation's <c>config.json</c> has it.</summary>
/// <param name="Scope">What noise is to hide; null for no noise.</param>
/// <param name="NoiseMultiplier">Null for what keeps all rounds within the budget.</param>
/// <param name="TargetEpsilon">The budget; null for none.</param>
/// <param name="Delta">The probability with which the budget may be exceeded.</param>
/// <param name="Clip">The norm that contributions are clipped to; null when it follows them.</param>
/// <param name="SecureAggregation">Whether the server sees the sum of the updates alone.</param>
/// <param name="NoiseSeed">What the noise follows from; null for the system's cryptographic generator.</param>
internal sealed record Protection(
    PrivacyScope? Scope, double? NoiseMultiplier, double? TargetEpsilon, double Delta, double? Clip, bool SecureAggregation,
    long? NoiseSeed)
{
    private const string Adaptive = "adaptive";

    private static readonly Option<string> ScopeOption = NewOption.WithDefault(
        "--privacy", "clients|updates|samples",
        "What differential privacy protects: clients (each client's participation, from anyone who sees the models), updates (each update, "
        + "also from the server) or samples (each client's individual samples)",
        "clients");

    private static readonly Option<double> DeltaOption = NewOption.WithDefault(
        "--delta", "D", "Delta of (epsilon, delta)-differential privacy; choose it well below 1 / the number of clients or samples", 1e-5);

    private static readonly Option<string> ClipOption = NewOption.WithDefault(
        "--clip", $"C|{Adaptive}", "Clipping norm for updates or per-sample gradients; adaptive tracks the norms of the updates",
        "1");

    private static readonly Option<bool> Secure = NewOption.Flag(
        "--secure-aggregation", "Use secure aggregation, so that the server sees only the sum of the updates");

    /// <summary>For <see cref="CreateForDevices"/>.</summary>
    public static readonly Option<int?> DeviceSamples = NewOption.Number<int?>(
        "--device-samples", "N", "Average number of samples per device, for --privacy samples");

    public static IReadOnlyList<Option> Options { get; } =
        [PrivacyCommand.Noise, PrivacyCommand.Budget, DeltaOption, ClipOption, ScopeOption, Secure];

    /// <exception cref="UsageException">Something is unknown, or does not go together.</exception>
    public static Protection Read(ParseResult parsed)
    {
        double? noise = parsed.GetValue(PrivacyCommand.Noise), budget = parsed.GetValue(PrivacyCommand.Budget);
        double delta = parsed.GetValue(DeltaOption);
        bool isSecure = parsed.GetValue(Secure);
        if (noise is null && budget is null)
        {
            return Array.Find((Option[])[ScopeOption, DeltaOption, ClipOption], parsed.IsWritten) is { } useless
                ? throw new UsageException(
                    $"{useless.Name} is about noise, and there is none: "
                    + $"give {PrivacyCommand.Noise.Name} or {PrivacyCommand.Budget.Name} too")
                : new Protection(null, null, null, delta, null, isSecure, null);
        }

        string scope = Usage.OneOf("kind of privacy", parsed.GetRequiredValue(ScopeOption), ["clients", "updates", "samples"]);
        string clip = parsed.GetRequiredValue(ClipOption);
        if (clip == Adaptive && (isSecure || scope != "clients"))
        {
            throw new UsageException(
                $"{ClipOption.Name} {Adaptive} needs a count that the server sees with {ScopeOption.Name} clients alone, and without "
                + $"{Secure.Name}: give a number");
        }

        return new Protection(
            Enum.Parse<PrivacyScope>(scope, ignoreCase: true), noise, budget, delta, clip == Adaptive ? null : ReadNorm(clip), isSecure,
            parsed.IsWritten(CommonOptions.Seed) ? parsed.GetValue(CommonOptions.Seed) : null);
    }

    /// <summary>Makes the differential privacy of a training that has spent nothing; null without.</summary>
    /// <param name="asked">The training.</param>
    /// <param name="samples">How many samples a client has on average.</param>
    /// <exception cref="ArgumentException">No noise is enough, or a number makes no sense.</exception>
    public DifferentialPrivacy? Create(SimulateOptions asked, double samples)
    {
        if (Scope is null) return null;
        (double rate, int steps) = Scope switch
        {
            PrivacyScope.Clients => (asked.Fraction, 1),
            PrivacyScope.Updates => (1, 1),
            _ => SamplePrivacy.Plan(asked.CreateStrategy().Configure(asked.Local), samples),
        };
        double noise = NoiseFor(rate, (long)asked.Rounds * steps), budget = Budget;
        RandomBytes? random = NoiseSeed is { } seed ? new Random((int)(seed % int.MaxValue)).NextBytes : null;
        if (Scope == PrivacyScope.Samples) return new SamplePrivacy(noise, Delta, random) { Clip = Clip!.Value, Budget = budget };
        if (Clip is { } norm)
        {
            return new ClientPrivacy(noise, Delta, random) { Clip = norm, Budget = budget, IsLocal = Scope == PrivacyScope.Updates };
        }

        AdaptiveNorm.NoiseForUpdates(noise, asked.Fraction * asked.Data.Clients);
        return new ClientPrivacy(noise, Delta, random) { AdaptiveClip = new AdaptiveNorm(random: random), Budget = budget };
    }

    /// <summary>Makes the differential privacy of devices, whose noise follows from no seed; null without.</summary>
    /// <param name="rounds">How many rounds there will be.</param>
    /// <param name="fraction">The share of the devices that each has.</param>
    /// <param name="devices">How many there are.</param>
    /// <param name="local">What each does in a round.</param>
    /// <param name="samples">How many samples each has on average; null for unknown.</param>
    /// <exception cref="UsageException">Devices cannot do it, or something is missing.</exception>
    /// <exception cref="ArgumentException">No noise is enough, or a number makes no sense.</exception>
    public DifferentialPrivacy? CreateForDevices(int rounds, double fraction, int devices, LocalTraining local, int? samples)
    {
        if (Scope != PrivacyScope.Samples && samples is not null)
        {
            throw new UsageException($"{DeviceSamples.Name} is for {ScopeOption.Name} samples: leave it out");
        }

        if (Scope is null) return null;
        if (Clip is not { } norm)
        {
            throw new UsageException($"{ClipOption.Name} {Adaptive} is for skein federated simulate: devices do not do that yet");
        }

        if (Scope == PrivacyScope.Samples)
        {
            if (samples is not { } average)
            {
                throw new UsageException(
                    $"{ScopeOption.Name} samples needs to know how many samples a device has on average: give {DeviceSamples.Name}");
            }

            (double rate, int steps) = SamplePrivacy.Plan(local, average);
            return new SamplePrivacy(NoiseFor(rate, (long)rounds * steps), Delta) { Clip = norm, Budget = Budget };
        }

        bool isLocal = Scope == PrivacyScope.Updates;
        return new ClientPrivacy(NoiseFor(isLocal ? 1 : fraction, rounds), Delta)
        {
            Clip = norm,
            Budget = Budget,
            IsLocal = isLocal,
            Population = devices,
        };
    }

    /// <exception cref="UsageException">The algorithm needs what is hidden.</exception>
    public void Check(string name, FederatedStrategy strategy)
    {
        if ((SecureAggregation || Scope is PrivacyScope.Clients or PrivacyScope.Updates) && strategy.NeedsSingleUpdates is { } reason)
        {
            throw new UsageException(
                $"--strategy {name} goes neither with {Secure.Name} nor with noise on updates, since {reason}: choose fedavg, for example");
        }
    }

    /// <summary>Returns a warning where rounds that epsilon does not cover are more likely than delta; else null.</summary>
    public string? WarningFor(int rounds, double fraction, int clients)
    {
        if (Scope != PrivacyScope.Clients || !SecureAggregation) return null;
        double tooFew = Binomial.PMF(fraction, clients, 1) + Binomial.PMF(fraction, clients, 2), ever = 1 - Math.Pow(1 - tooFew, rounds);
        return ever <= Delta
            ? null
            : "epsilon does not cover rounds that draw one or two clients, too few for a secure sum, and there will be one with a "
            + $"probability of {ever:g2}, above the delta of {Delta:g2}: let rounds have more than {fraction * clients:0.#} clients";
    }

    private double Budget => TargetEpsilon ?? double.PositiveInfinity;

    private double NoiseFor(double samplingRate, long steps) => NoiseMultiplier
        ?? PrivacyAccountant.NoiseFor(static () => new RenyiAccountant(), samplingRate, steps, Delta, TargetEpsilon!.Value);

    private static double ReadNorm(string text) => Numbers.TryParse(text, out double norm)
        ? norm
        : throw new UsageException($"{ClipOption.Name} is '{text}': give a number, or {Adaptive}");
}
