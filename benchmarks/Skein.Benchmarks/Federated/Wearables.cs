using Skein.Core.Numerics;

namespace Skein.Benchmarks.Federated;

/// <summary>Generated records of watches. A few are alerts, and the schema lists none of the fifty models of watch.</summary>
internal static class Wearables
{
    public const string Schema = """
        {
          "format": "skein-schema", "version": 1,
          "target": { "name": "alert", "labels": ["no", "yes"], "positive": "yes" },
          "columns": [
            { "name": "age", "type": "number", "min": 18, "max": 85 }, { "name": "pulse", "type": "number", "min": 40, "max": 160 },
            { "name": "steps", "type": "number", "min": 0, "max": 9000 }, { "name": "oxygen", "type": "number", "min": 92, "max": 100 },
            { "name": "sleep", "type": "number", "min": 3, "max": 11 }, { "name": "watch", "type": "category" },
            { "name": "activity", "type": "category", "values": ["rest", "walk", "run"] }
          ]
        }
        """;

    private static readonly string[] Activities = ["rest", "walk", "run"];

    /// <summary>Returns the twelve records of one person.</summary>
    public static IEnumerable<Dictionary<string, object?>> Generate(int person)
    {
        var random = new SplitMix64(person, stream: 0);
        int age = 18 + random.Next(68);
        int watch = person % 50;
        for (int row = 0; row < 12; row++)
        {
            int activity = random.Next(3);
            double strain = Normal(), oxygen = Normal();
            double logOdds = -3.8 + (1.2 * strain) - (0.7 * oxygen) + ((age - 50) / 40.0) + (0.5 * ((watch % 3) - 1));
            yield return new()
            {
                ["age"] = age,
                ["pulse"] = Math.Round(70 + (25 * activity) + (10 * strain)),
                ["steps"] = random.Next(3000) * (activity + 1),
                ["oxygen"] = Math.Round(96 + oxygen, 1),
                ["sleep"] = Math.Round(7 + Normal(), 1),
                ["watch"] = $"w{watch}",
                ["activity"] = Activities[activity],
                ["alert"] = random.NextDouble() < 1 / (1 + Math.Exp(-logOdds)) ? "yes" : "no",
            };
        }

        double Normal() => Math.Sqrt(-2 * Math.Log(1 - random.NextDouble())) * Math.Cos(Math.Tau * random.NextDouble());
    }
}
