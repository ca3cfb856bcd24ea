using System.CommandLine;
using System.Diagnostics;
using System.Diagnostics.Metrics;
using System.Text;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.ML;
using Microsoft.ML;
using Skein.Edge;

namespace Skein.Benchmarks.Serving;

/// <summary>The latency of one row through <see cref="ServedModel{TRow}"/> and its peers, and reloads under load.</summary>
internal static class ServingBenchmark
{
    private const int TrainingRows = 4000, Rounds = 15;

    private static readonly Option<int> Calls = new("--calls") { DefaultValueFactory = static _ => 3000, Description = "Calls in a round" };
    private static readonly Option<int> Reloads = new("--reloads") { DefaultValueFactory = static _ => 100 };

    public static Command Command()
    {
        var command = new Command("serving", "A served model against ONNX Runtime and ML.NET's pool") { TrainRun.Skein, Calls, Reloads };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            string folder = Directory.CreateTempSubdirectory("skein-serving-").FullName;
            try
            {
                return await RunAsync(parsed, folder, cancellationToken);
            }
            finally
            {
                Directory.Delete(folder, recursive: true);
            }
        });
        return command;
    }

    private static async Task<int> RunAsync(ParseResult parsed, string folder, CancellationToken cancellationToken)
    {
        string trees = await ExportAsync("trees", true, "--model", "trees", "--trees", "100");
        string fewer = await ExportAsync("fewer", true, "--model", "trees", "--trees", "50");
        string mlp = await ExportAsync("mlp", false, "--model", "mlp", "--epochs", "2");
        Order[] orders = Order.Generate(parsed.GetValue(Calls), seed: 2);
        Console.WriteLine("| Model | Called through | Microseconds | Ratio | Bytes allocated |\n| --- | --- | --- | --- | --- |");
        Compare("100 trees, 8 numbers", trees, orders, ConvertTrees(Path.Combine(folder, "trees", "model", "trees.txt")));
        Compare("`mlp`, 11 mixed columns", mlp, orders, peer: null);
        string served = Path.Combine(folder, "served.onnx");
        return await ReloadLoad.RunAsync(served, [trees, fewer], orders[0], parsed.GetValue(Reloads), cancellationToken) ? 0 : 1;

        async Task<string> ExportAsync(string name, bool onlyNumbers, params string[] options)
        {
            string skein = parsed.GetValue(TrainRun.Skein)!, run = Path.Combine(folder, name);
            Order.Write($"{run}.csv", Order.Generate(TrainingRows, seed: 1), onlyNumbers);
            string[] train = ["train", $"{run}.csv", "--target", "y", "--run-dir", run, .. options];
            await ChildProcess.OutputAsync(skein, train, cancellationToken);
            await ChildProcess.OutputAsync(skein, ["export", run, "--output", $"{run}.onnx"], cancellationToken);
            return $"{run}.onnx";
        }
    }

    // ML.NET reads LightGBM's text format, and evaluates the trees in managed code.
    private static string ConvertTrees(string path)
    {
        var context = new MLContext(seed: 0);
        // Its parser requires this parameter.
        string text = File.ReadAllText(path)
            .Replace("\nparameters:\n", "\nparameters:\n[categorical_feature: ]\n", StringComparison.Ordinal);
        using var trees = new MemoryStream(Encoding.UTF8.GetBytes(text));
        IDataView rows = context.Data.LoadFromEnumerable(Order.Generate(1, seed: 0));
        ITransformer model = context.Transforms.Concatenate("Features", [.. Order.Numbers.Select(static name => name.ToUpperInvariant())])
            .Append(context.Regression.Trainers.LightGbm(trees)).Fit(rows);
        context.Model.Save(model, rows.Schema, $"{path}.zip");
        return $"{path}.zip";
    }

    private static void Compare(string name, string path, Order[] orders, string? peer)
    {
        IServiceCollection services = new ServiceCollection().AddLogging().AddSkeinModel<Order>(path);
        if (peer is not null) services.AddPredictionEnginePool<Order, Scored>().FromFile(peer);
        using ServiceProvider provider = services.BuildServiceProvider();
        // Skein comes first, because it turns off ONNX Runtime's telemetry.
        var model = provider.GetRequiredService<ServedModel<Order>>();
        using var bare = new BareSession(path);
        // As in production, something listens to the durations.
        using var listener = new MeterListener
        {
            InstrumentPublished = static (instrument, listener) =>
            {
                if (instrument.Meter.Name == "Skein.Edge") listener.EnableMeasurementEvents(instrument);
            },
        };
        listener.Start();
        string? last = model.Labels.Count == 0 ? null : model.Labels[^1];
        List<(string Name, Func<Order, float> Predict)> ways =
        [
            ("ONNX Runtime, reusing its tensors", bare.PredictInPlace),
            ("ONNX Runtime, new tensors", bare.Predict),
            ("`ServedModel`", order => last is null ? model.Predict(order).Value!.Value : model.Predict(order).Probabilities[last]),
        ];
        if (provider.GetService<PredictionEnginePool<Order, Scored>>() is { } pool)
        {
            ways.Add(("ML.NET's `PredictionEnginePool`", order => pool.Predict(order).Score));
        }

        foreach ((string way, Func<Order, float> predict) in ways)
        {
            float difference = orders.Max(order => Math.Abs(predict(order) - bare.PredictInPlace(order)));
            if (!(difference < 1e-4)) throw new InvalidOperationException($"{way} differs from ONNX Runtime by {difference}");
        }

        // The ways alternate, so that a slow moment of the machine affects all. The first rounds warm up the compiler.
        (double Microseconds, double Bytes)[][] rounds =
            [.. Enumerable.Range(0, 2 * Rounds).Select(_ => ways.Select(way => Time(way.Predict, orders)).ToArray())];
        rounds = rounds[Rounds..];
        for (int way = 0; way < ways.Count; way++)
        {
            double microseconds = Statistics.Median(rounds.Select(round => round[way].Microseconds));
            double ratio = Statistics.Median(rounds.Select(round => round[way].Microseconds / round[0].Microseconds));
            double bytes = rounds[^1][way].Bytes;
            Console.WriteLine($"| {(way == 0 ? name : "")} | {ways[way].Name} | {microseconds:F1} | {ratio:F2} | {bytes:F0} |");
        }
    }

    // Returns the median time and the mean allocation of a call.
    private static (double Microseconds, double Bytes) Time(Func<Order, float> predict, Order[] orders)
    {
        var times = new double[orders.Length];
        long allocated = GC.GetAllocatedBytesForCurrentThread();
        for (int at = 0; at < orders.Length; at++)
        {
            long start = Stopwatch.GetTimestamp();
            predict(orders[at]);
            times[at] = (Stopwatch.GetTimestamp() - start) * 1e6 / Stopwatch.Frequency;
        }

        allocated = GC.GetAllocatedBytesForCurrentThread() - allocated;
        return (Statistics.Median(times), (double)allocated / orders.Length);
    }

    private sealed class Scored
    {
        public float Score { get; set; }
    }
}
