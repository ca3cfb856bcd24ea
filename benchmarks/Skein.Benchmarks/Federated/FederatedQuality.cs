using System.CommandLine;
using System.Globalization;
using Skein.Data;
using Skein.Data.Preprocessing.Splitting;
using Skein.Jobs;

namespace Skein.Benchmarks.Federated;

/// <summary>Compares a federation with the pooled rows and with each site alone, on the same random fifth of a real table.</summary>
internal static class FederatedQuality
{
    private static readonly Argument<string[]> Tables = new("FILE,TARGET,COLUMN")
    {
        Description = "A CSV file with one line per row, its target, and the column by whose order natural sites are cut",
    };

    private static readonly Option<string> Model = new("--model") { DefaultValueFactory = static _ => "trees" };
    private static readonly Option<int[]> Sites = new("--sites") { DefaultValueFactory = static _ => [3, 10] };
    private static readonly Option<bool> Alone = new("--alone") { Description = "Also train on each site's rows alone" };
    private static readonly Option<string[]> Settings = new("--set") { Description = "An option of the federation, as NAME=VALUE" };

    public static Command Command()
    {
        var command = new Command("quality", "AUC or RMSE of a federation, of the pooled rows and of the best single site")
        {
            Tables, Model, Sites, Alone, Settings,
        };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            Console.WriteLine("| table | metric | sites | pooled | federated | best site |\n| --- | --- | --- | --- | --- | --- |");
            string folder = Directory.CreateTempSubdirectory("skein-federated-quality-").FullName;
            try
            {
                foreach (string table in parsed.GetValue(Tables)!) await RunAsync(table.Split(','), folder, parsed, cancellationToken);
            }
            finally
            {
                Directory.Delete(folder, recursive: true);
            }
        });
        return command;
    }

    private static async Task RunAsync(string[] table, string folder, ParseResult parsed, CancellationToken cancellationToken)
    {
        if (table is not [var file, var target, var column]) throw new ArgumentException($"expected {Tables.Name}");
        string[] lines = await File.ReadAllLinesAsync(file, cancellationToken);
        string?[] keys = [.. Table.Open(file).Read(new ColumnSpec(column, ColumnKind.Text)).SelectMany(batch => batch[0].Texts.ToArray())];
        int[] shuffled = [.. Enumerable.Range(0, keys.Length).OrderBy(static row => HoldOut.Draw((ulong)row, seed: 0))];
        int[] random = shuffled[(keys.Length / 5)..], natural = [.. random.OrderBy(row => keys[row], StringComparer.Ordinal)];
        var job = new JobSpec
        {
            Target = target,
            TestData = Write("test", shuffled[..(keys.Length / 5)]),
            Model = parsed.GetValue(Model),
            Ignore = ["site"],
            Workers = 1,
        };
        JobSpec federation = parsed.GetValue(Settings)!.Select(static setting => setting.Split('=', 2)).Aggregate(
            job with { Strategy = "federated", Partition = "column:site" }, static (spec, pair) => spec.With(pair[0], pair[1]));
        (string metric, double pooled) = await ScoreAsync(job, random);
        job = job with { Task = metric == "auc" ? "classification" : "regression" };
        foreach (int count in parsed.GetValue(Sites)!)
        {
            foreach (int[] order in (int[][])[random, natural])
            {
                int[][] sites = [.. order.Chunk((order.Length + count - 1) / count)];
                (_, double shared) = await ScoreAsync(federation, sites);
                List<double?> alone = [];
                foreach (int[] site in parsed.GetValue(Alone) ? sites : []) alone.Add((await ScoreAsync(job, site)).Value);
                Console.WriteLine(string.Create(CultureInfo.InvariantCulture,
                    $"| {Path.GetFileNameWithoutExtension(file)} | {metric} | {count} {(order == random ? "at random" : $"by {column}")} | "
                    + $"{pooled:g5} | {shared:g5} | {(metric == "auc" ? alone.Max() : alone.Min()):g5} |"));
            }
        }

        async Task<(string Metric, double Value)> ScoreAsync(JobSpec spec, params int[][] sites)
        {
            string name = $"{Guid.NewGuid():n}";
            JobResult result = await new JobRunner().RunAsync(
                spec with { Workload = Write(name, sites), RunDirectory = Path.Combine(folder, name) }, cancellationToken);
            IReadOnlyDictionary<string, double> metrics = result.Summary!.TestMetrics!;
            return metrics.TryGetValue("auc", out double auc) ? ("auc", auc) : ("rmse", metrics["rmse"]);
        }

        // The rows keep the file's order, so that every division holds out the same validation rows.
        string Write(string name, params int[][] sites)
        {
            string path = Path.Combine(folder, $"{name}.csv");
            File.WriteAllLines(
                path, [$"{lines[0]},site", .. from site in sites.Index() from row in site.Item orderby row select Line(row, site.Index)]);
            return path;
        }

        string Line(int row, int site) => $"{lines[row + 1]},{site}";
    }
}
