using System.CommandLine;
using Skein.Jobs.Tuning;

namespace Skein.Benchmarks.Tuning;

/// <summary>The regret of the samplers on standard test functions. optuna_tpe.py prints the same table for Optuna.</summary>
internal static class TpeBenchmark
{
    private const int Seeds = 20;

    private static readonly int[] Budgets = [30, 100];

    private static readonly double[] HartmannWeights = [1, 1.2, 3, 3.2];

    private static readonly double[][] HartmannScales =
        [[10, 3, 17, 3.5, 1.7, 8], [0.05, 10, 17, 0.1, 8, 14], [3, 3.5, 1.7, 10, 17, 8], [17, 8, 0.05, 10, 0.1, 14]];

    private static readonly double[][] HartmannCenters =
    [
        [0.1312, 0.1696, 0.5569, 0.0124, 0.8283, 0.5886], [0.2329, 0.4135, 0.8307, 0.3736, 0.1004, 0.9991],
        [0.2348, 0.1451, 0.3522, 0.2883, 0.3047, 0.6650], [0.4047, 0.8828, 0.8732, 0.5743, 0.1091, 0.0381],
    ];

    // Each is shifted so that its minimum is 0.
    private static readonly (string Name, string[] Ranges, Func<double[], double> Regret)[] Functions =
    [
        ("Branin", ["-5,10", "0,15"], static x => Square(x[1] - (5.1 * Square(x[0] / Math.Tau)) + (5 * x[0] / Math.PI) - 6)
            + (10 * (1 - (1 / (8 * Math.PI))) * Math.Cos(x[0])) + 10 - 0.397887),
        ("Hartmann-6", [.. Enumerable.Repeat("0,1", 6)], static x => 3.32237 - HartmannWeights.Select((weight, i) =>
            weight * Math.Exp(-x.Select((value, j) => HartmannScales[i][j] * Square(value - HartmannCenters[i][j])).Sum())).Sum()),
        ("Rosenbrock-4", [.. Enumerable.Repeat("-5,10", 4)],
            static x => x.Zip(x[1..], static (a, b) => (100 * Square(b - (a * a))) + Square(1 - a)).Sum()),
    ];

    public static Command Command()
    {
        var first = new Option<int>("--first-seed") { Description = $"The first of {Seeds} seeds" };
        var command = new Command("tpe", "Regret of TPE and random search on three test functions") { first };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            foreach ((string name, string[] ranges, Func<double[], double> regret) in Functions)
            {
                var space = SearchSpace.Parse(string.Join(' ', ranges.Select(static (range, i) => $"x{i}=uniform({range})")));
                foreach (Sampler sampler in (Sampler[])[Sampler.Tpe, Sampler.Random])
                {
                    List<StudyResult> studies = [];
                    foreach (int seed in Enumerable.Range(parsed.GetValue(first), Seeds))
                    {
                        var study = new Study(space) { Trials = Budgets[^1], Sampler = sampler, Seed = seed };
                        studies.Add(await study.MinimizeAsync(trial => regret([.. space.Names.Select(x => trial[x])]), cancellationToken));
                    }

                    foreach (int budget in Budgets)
                    {
                        double[] best = [.. studies.Select(study => study.Trials.Take(budget).Min(static trial => trial.Value!.Value))];
                        Console.WriteLine(
                            $"{name} {sampler} {budget} trials: median {Statistics.Median(best):G3}, mean {best.Average():G3}");
                    }
                }
            }
        });
        return command;
    }

    private static double Square(double value) => value * value;
}
