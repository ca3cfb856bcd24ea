using System.Globalization;

namespace Skein.Checkout;

/// <summary>The CPU time of a run's tests and suites, with which <c>.ci/run</c> ends. It never fails a run. Thread-safe.</summary>
/// <remarks>
/// It lists the twenty most expensive tests. On Linux, <c>SUITE.cpu.txt</c> beside a suite's log lists all of its test methods in order of
/// CPU time, which is sampled every two seconds. The time of a shared fixture is charged to the first test that needs it.
/// </remarks>
/// <param name="hasBudgets">Whether the run has the tests that <see cref="Budgets"/> was written for.</param>
internal sealed class CostReport(bool hasBudgets)
{
    private const string Budgets = "tests/cpu-budgets.txt";
    private const int ListedTests = 20;

    private readonly Lock adding = new();
    private readonly SortedDictionary<string, double> suites = new(StringComparer.Ordinal);
    private readonly List<KeyValuePair<string, double>> methods = [];

    /// <summary>Returns one line for each test method, the dearest first.</summary>
    public static IEnumerable<string> Rank(IEnumerable<KeyValuePair<string, double>> methods) =>
        methods.OrderByDescending(static method => method.Value).Select(static method => $"{method.Value,7:0.0}  {method.Key}");

    public void Add(string suite, double seconds, Dictionary<string, double> methodSeconds)
    {
        lock (adding)
        {
            suites[suite] = seconds;
            methods.AddRange(methodSeconds);
        }
    }

    /// <summary>Returns the report's lines; none on a system where nothing was measured.</summary>
    public List<string> Describe()
    {
        if (suites.Count == 0) return [];
        List<string> lines = ["== the dearest tests, in CPU seconds", .. Rank(methods).Take(ListedTests), "== suites, in CPU seconds"];
        Dictionary<string, double> budgets = hasBudgets ? ReadBudgets() : [];
        foreach ((string suite, double seconds) in suites)
        {
            string line = $"{seconds,7:0}  {suite}";
            if (budgets.TryGetValue(suite, out double budget))
            {
                line += seconds > budget ? $" (OVER its budget of {budget})" : $" (budget: {budget})";
            }

            lines.Add(line);
        }

        return lines;
    }

    private static Dictionary<string, double> ReadBudgets()
    {
        Dictionary<string, double> budgets = [];
        foreach (string line in File.ReadLines(Budgets).Where(static line => line is not ("" or ['#', ..])))
        {
            string[] words = line.Split(' ', StringSplitOptions.RemoveEmptyEntries);
            if (words is not [var suite, var number] || !double.TryParse(number, CultureInfo.InvariantCulture, out double seconds))
            {
                throw new ScriptException($"{Budgets} has the line '{line}': write a suite and its CPU seconds");
            }

            budgets[suite] = seconds;
        }

        return budgets;
    }
}
