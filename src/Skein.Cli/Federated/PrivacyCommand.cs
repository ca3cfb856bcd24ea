using System.CommandLine;
using Skein.Federated.Devices.Privacy.Accounting;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated privacy</c>: what a training costs in privacy, or the noise that keeps it within a budget.</summary>
internal static class PrivacyCommand
{
    private static readonly Option<double> SamplingRate = NewOption.Required<double>(
        "--sampling-rate", "Q", "Probability that a row, group or site is sampled in a step");

    private static readonly Option<string> Unit = NewOption.WithDefault(
        "--unit", "row|group|site", "What is sampled and clipped, and so what epsilon protects", "row");

    private static readonly Option<double?> Noise = JobFlags.Get<double?>("--noise-multiplier");
    private static readonly Option<double?> Budget = JobFlags.Get<double?>("--target-epsilon");
    private static readonly Option<long> Steps = NewOption.Required<long>("--steps", "T", "Number of training steps or rounds");

    private static readonly Option<double> Delta = NewOption.Required<double>(
        "--delta", "D", "Delta of (epsilon, delta)-differential privacy; choose it well below 1 / the number of records");

    private static readonly Option<string> Accountant = NewOption.WithDefault(
        "--accountant", "rdp|pld",
        "Privacy accountant: rdp (Rényi differential privacy) or pld (privacy loss distribution, tighter)", "rdp");

    private static readonly Option<string?> Conversion = NewOption.Text(
        "--conversion", "improved|classic",
        "Conversion from RDP to epsilon: improved (Canonne et al. 2020) or classic (Mironov 2017) [default: improved]");

    public static Command Create() => NewCommand.Of(
        "privacy", "Compute epsilon for a noise multiplier, or the noise multiplier for a target epsilon",
        [SamplingRate, Unit, Noise, Budget, Steps, Delta, Accountant, Conversion], static parsed => Usage.Of(() => Run(parsed)));

    private static int Run(ParseResult parsed)
    {
        double samplingRate = parsed.GetValue(SamplingRate), delta = parsed.GetValue(Delta);
        long steps = Usage.AtLeast(Steps.Name, parsed.GetValue(Steps), 1);
        string unit = Usage.OneOf("unit", parsed.GetRequiredValue(Unit), ["row", "group", "site"]);
        Func<PrivacyAccountant> newAccountant = ReadAccountant(parsed);
        (double noise, bool isSought) = (parsed.GetValue(Noise), parsed.GetValue(Budget)) switch
        {
            ({ } given, null) => (given, false),
            (null, { } budget) => (PrivacyAccountant.NoiseFor(newAccountant, samplingRate, steps, delta, budget), true),
            _ => throw new UsageException($"pass either {Noise.Name} to compute epsilon, or {Budget.Name} to compute the noise"),
        };
        PrivacyAccountant accountant = newAccountant();
        accountant.Spend(new SampledGaussian(samplingRate, noise), steps);
        PrivacyCost cost = accountant.CostAt(delta);
        return parsed.PrintWithNotices(
            new PrivacyResult(cost.Epsilon, unit, cost.Order, isSought ? noise : null),
            $"epsilon {cost.Epsilon:0.####} per {unit} at delta {delta}, with a noise multiplier of {noise:0.#####}");
    }

    private static Func<PrivacyAccountant> ReadAccountant(ParseResult parsed)
    {
        string accountant = Usage.OneOf("accountant", parsed.GetRequiredValue(Accountant), ["rdp", "pld"]);
        string? conversion = parsed.GetValue(Conversion);
        if (conversion is not null) Usage.OneOf("conversion", conversion, ["improved", "classic"]);
        RenyiConversion chosen = conversion == "classic" ? RenyiConversion.Classic : RenyiConversion.Improved;
        if (accountant == "rdp") return () => new RenyiAccountant(chosen);
        return conversion is null
            ? static () => new PrivacyLossAccountant()
            : throw new UsageException($"{Conversion.Name} is for --accountant rdp only");
    }
}
