using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;

namespace Skein.Benchmarks.Learning;

/// <summary>
/// Compares Skein's table models with LightGBM's defaults and with a linear model, on the same random splits. Times are those of whole
/// commands.
/// </summary>
internal static class QualityBenchmark
{
    public static Command Command()
    {
        var folder = new Argument<string>("FOLDER")
        {
            Description = "Holds the tables and their manifest.csv, like the folders of benchmarks/tables. The splits are kept in it",
        };
        var models = new Option<string[]>("--models")
        {
            DefaultValueFactory = static _ => ["auto", "mlp"],
            AllowMultipleArgumentsPerToken = true,
            Description = "Skein's models; the first one's time is compared with the last one's",
        };
        var only = new Option<string[]>("--tables") { AllowMultipleArgumentsPerToken = true, Description = "Only these tables" };
        var python = new Option<string>("--python")
        {
            DefaultValueFactory = static _ => "python3",
            Description = "An interpreter with lightgbm, pandas and scikit-learn",
        };
        var command = new Command("table-quality", "Quality on real tables") { folder, models, only, python, TrainRun.Skein };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            string splits = Directory.CreateDirectory(Path.Combine(parsed.GetRequiredValue(folder), "splits")).FullName;
            string scores = Path.Combine(splits, "peers.json"), script = Path.Combine(AppContext.BaseDirectory, "table_quality.py");
            string[] arguments = [script, parsed.GetRequiredValue(folder), splits], names = parsed.GetRequiredValue(models);
            if (!File.Exists(scores)) await ChildProcess.OutputAsync(parsed.GetRequiredValue(python), arguments, cancellationToken);
            string json = await File.ReadAllTextAsync(scores, cancellationToken);
            PeerResult[] tables = JsonSerializer.Deserialize<PeerResult[]>(json, JsonSerializerOptions.Web)!;

            string[] headings =
                ["Table", "Rows", "Metric", .. names.Select(static name => $"`{name}`"), "LightGBM", "Linear", "Seconds", "Ratio"];
            string skein = parsed.GetRequiredValue(TrainRun.Skein);
            Print(headings);
            Print(headings.Select(static _ => "---"));
            foreach (PeerResult table in tables.Where(one => parsed.GetValue(only) is not [_, ..] chosen || chosen.Contains(one.Name)))
            {
                List<(double Score, double Seconds)> own = [];
                foreach (string model in names) own.Add(await MeasureAsync(skein, table, model, splits, cancellationToken));
                Print(Describe(table, own));
            }
        });
        return command;
    }

    private static void Print(IEnumerable<string> cells) => Console.WriteLine($"| {string.Join(" | ", cells)} |");

    private static string[] Describe(PeerResult table, List<(double Score, double Seconds)> own)
    {
        (double boosting, double linear) = (table.LightGbm.Average(), table.Linear.Average());
        return
        [
            table.Name, $"{table.Rows:N0}", table.Metric, .. own.Select(static model => Text(model.Score)), Text(boosting), Text(linear),
            string.Join(", ", own.Select(static model => $"{model.Seconds:0.0}")), $"{own[0].Seconds / own[^1].Seconds:0.0}",
        ];

        static string Text(double value) => value >= 100 ? $"{value:N0}" : $"{value:0.000}";
    }

    // Returns the means over the splits.
    private static async Task<(double Score, double Seconds)> MeasureAsync(
        string skein, PeerResult table, string model, string splits, CancellationToken cancellationToken)
    {
        long start = Stopwatch.GetTimestamp();
        double sum = 0;
        for (int split = 0; split < table.Linear.Length; split++)
        {
            string data = Path.Combine(splits, $"{table.Name}-{split}"), run = Directory.CreateTempSubdirectory("skein-quality-").FullName;
            string[] arguments =
            [
                "train", $"{data}-train.csv", "--test-data", $"{data}-test.csv", "--target", table.Target, "--model", model,
                "--task", table.Metric == "rmse" ? "regression" : "classification", "--run-dir", run, "--json",
            ];
            try
            {
                string summary = (await ChildProcess.OutputAsync(skein, arguments, cancellationToken)).TrimEnd().Split('\n')[^1];
                sum += JsonElement.Parse(summary).GetProperty("test_metrics").GetProperty(table.Metric).GetDouble();
            }
            finally
            {
                Directory.Delete(run, recursive: true);
            }
        }

        return (sum / table.Linear.Length, Stopwatch.GetElapsedTime(start).TotalSeconds / table.Linear.Length);
    }

    private sealed record PeerResult(string Name, string Target, int Rows, string Metric, double[] LightGbm, double[] Linear);
}
