using System.CommandLine;
using System.Text.Json;

namespace Skein.Benchmarks.Learning;

/// <summary>Compares the defaults of <c>skein train DATA</c> with LightGBM's and with a linear model, on the same random splits.</summary>
internal static class QualityBenchmark
{
    private static readonly (string Name, string Target, string Ignored)[] Tables =
    [
        ("fraud_oracle", "FraudFound_P", "PolicyNumber"), ("credit_data", "Status", ""), ("lending_club", "Class", ""),
        ("mlc_churn", "churn", ""), ("wa_churn", "churn", ""), ("attrition", "Attrition", ""), ("cells", "class", "case"),
        ("hpc_data", "class", ""), ("ames", "Sale_Price", ""), ("concrete", "compressive_strength", ""), ("Sacramento", "price", ""),
    ];

    public static Command Command()
    {
        var folder = new Argument<string>("FOLDER") { Description = "Holds the tables as NAME.csv; those that are absent are skipped" };
        var splits = new Option<int>("--splits") { DefaultValueFactory = static _ => 3, Description = "Random splits per table" };
        var python = new Option<string>("--python")
        {
            DefaultValueFactory = static _ => "python3",
            Description = "An interpreter with lightgbm, pandas and scikit-learn",
        };
        var command = new Command("table-quality", "Default quality on real tables") { folder, splits, python, TrainRun.Skein };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            Console.WriteLine("| Table | Rows | Metric | Skein | LightGBM | Linear | Within target |");
            Console.WriteLine("| --- | --- | --- | --- | --- | --- | --- |");
            foreach ((string name, string target, string ignored) in Tables)
            {
                string file = Path.Combine(parsed.GetRequiredValue(folder), $"{name}.csv");
                if (!File.Exists(file)) continue;
                string[] peer = [file, target, ignored, $"{parsed.GetValue(splits)}"];
                string row = await CompareAsync(
                    parsed.GetRequiredValue(TrainRun.Skein), parsed.GetRequiredValue(python), peer, target, cancellationToken);
                Console.WriteLine($"| `{name}` | {row} |");
            }
        });
        return command;
    }

    private static async Task<string> CompareAsync(
        string skein, string python, string[] peer, string target, CancellationToken cancellationToken)
    {
        string folder = Directory.CreateTempSubdirectory("skein-quality-").FullName;
        try
        {
            string script = Path.Combine(AppContext.BaseDirectory, "Learning", "quality_peers.py");
            PeerResult[] peers = JsonSerializer.Deserialize<PeerResult[]>(
                await ChildProcess.OutputAsync(python, [script, .. peer, folder], cancellationToken), JsonSerializerOptions.Web)!;
            string metric = peers[0].Metric;
            double own = 0;
            for (int split = 0; split < peers.Length; split++)
            {
                string[] data = [Path.Combine(folder, $"train-{split}.csv"), "--test-data", Path.Combine(folder, $"test-{split}.csv")];
                TrainRun run = await TrainRun.RunAsync(skein, [.. data, "--target", target], cancellationToken);
                own += run.Summary.GetProperty("test_metrics").GetProperty(metric).GetDouble() / peers.Length;
            }

            double boosting = peers.Average(static result => result.LightGbm), linear = peers.Average(static result => result.Linear);
            bool isWithin = metric == "rmse" ? own <= 1.03 * boosting : own >= boosting - 0.01;
            return $"{peers[0].Rows:N0} | {metric} | {Text(own)} | {Text(boosting)} | {Text(linear)} | {(isWithin ? "yes" : "no")}";
        }
        finally
        {
            Directory.Delete(folder, recursive: true);
        }

        static string Text(double value) => value >= 100 ? $"{value:N0}" : $"{value:0.000}";
    }

    private sealed record PeerResult(int Rows, string Metric, double LightGbm, double Linear);
}
