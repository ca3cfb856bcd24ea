using System.Globalization;

namespace Skein.Checkout;

/// <summary>The numbers of tests by outcome.</summary>
internal readonly record struct TestCounts(int Passed, int Failed, int Skipped)
{
    public static TestCounts operator +(TestCounts a, TestCounts b) => new(a.Passed + b.Passed, a.Failed + b.Failed, a.Skipped + b.Skipped);

    /// <summary>Reads the summary that a test program prints at its end.</summary>
    public static TestCounts Read(string[] output)
    {
        return new(Count("  succeeded: "), Count("  failed: "), Count("  skipped: "));

        int Count(string label) => output.Where(line => line.StartsWith(label, StringComparison.Ordinal))
            .Sum(line => int.TryParse(line[label.Length..], CultureInfo.InvariantCulture, out int count) ? count : 0);
    }

    public override string ToString() => $"{Passed} passed, {Failed} failed, {Skipped} skipped";
}
