using System.Globalization;

namespace Skein.Cli.Tests.Faults;

/// <summary>Chooses the cases of a sweep: a seeded few, or as many as <c>FAULT_TEST_CASES</c> says.</summary>
internal static class FaultShare
{
    /// <summary>The value of <c>FAULT_TEST_SEED</c>, or 1.</summary>
    public static int Seed => Read("FAULT_TEST_SEED") ?? 1;

    public static T[] Choose<T>(IEnumerable<T> cases, int usually)
    {
        T[] all = [.. cases];
        new Random(Seed).Shuffle(all);
        T[] chosen = [.. all.Take(Read("FAULT_TEST_CASES") ?? usually)];
        TestContext.Current.TestOutputHelper?.WriteLine($"{chosen.Length} of {all.Length} cases, seed {Seed}");
        return chosen;
    }

    /// <summary>Returns the number in an environment variable; null if it is not set.</summary>
    public static int? Read(string variable) =>
        Environment.GetEnvironmentVariable(variable) is { Length: > 0 } text ? int.Parse(text, CultureInfo.InvariantCulture) : null;
}
