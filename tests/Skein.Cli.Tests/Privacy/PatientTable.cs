using Skein.Core.Numerics;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Federated.Privacy;

namespace Skein.Cli.Tests;

/// <summary>Seeded patients whose true risk is known, and private jobs on them.</summary>
internal static class PatientTable
{
    /// <summary>The mean of <see cref="RiskOf"/> over all ages: (ln(1 + e^0) - ln(1 + e^-5)) / 5.</summary>
    public const double Rate = 0.1373;

    public static DataSchema Schema { get; } = new()
    {
        Target = new("ill", ColumnType.Category) { Values = ["no", "yes"] },
        Columns = [new("age", ColumnType.Number) { Minimum = 0, Maximum = 100 }],
    };

    /// <summary>Clips as strongly as any private run, with so little noise that no test depends on its draw.</summary>
    public static PrivacySettings Privacy { get; } = new()
    {
        Scope = PrivacyScope.Samples,
        NoiseMultiplier = 0.05,
        StatisticsNoiseMultiplier = 0.1,
        Clip = 0.3,
        DeviceSamples = 2000,
    };

    public static double RiskOf(double age) => 1 / (1 + Math.Exp(5 - (age / 20)));

    public static string Write(JobFederation federation, int first, int count, bool isInverted = false)
    {
        IEnumerable<string> rows = Enumerable.Range(first, count).Select(Generate);
        return TaskSamples.Lines(federation.PathOf(""), $"{first}-{count}-{isInverted}.csv", rows.Prepend("day,age,ill"));

        string Generate(int row)
        {
            var random = new SplitMix64(row, stream: 0);
            double age = 100 * random.NextDouble();
            bool isIll = random.NextDouble() < RiskOf(age);
            return FormattableString.Invariant($"{row},{age:F4},{(isIll != isInverted ? "yes" : "no")}");
        }
    }

    public static SimulationJob Simulate(JobFederation federation) => new()
    {
        Schema = Schema,
        Data = Write(federation, 0, 4000),
        TestData = Write(federation, 10_000, 2000),
        Model = "linear",
        Clients = 2,
        Workers = 1,
        Rounds = 3,
        Privacy = Privacy with { NoiseSeed = 1 },
        RunDirectory = federation.PathOf("run"),
    };

    public static CoordinatorJob Coordinate(int sites) =>
        new() { Schema = Schema, Model = "linear", Rounds = 3, Clients = sites, MinimumClients = sites, Privacy = Privacy };
}
