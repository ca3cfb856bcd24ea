using System.CommandLine;
using System.Diagnostics;
using System.Globalization;
using System.Numerics.Tensors;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Federated;
using Skein.Federated.Clients;
using Skein.Federated.Privacy;
using Skein.Training.Data;
using Skein.Training.Models;
using Skein.Workloads.Tables;
using static TorchSharp.torch;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Benchmarks.Federated;

/// <summary>A step of DP-SGD with a table's <c>mlp</c>, beside a step without privacy, a pass for each row, and PyTorch's vmap.</summary>
internal static class PrivateStepBenchmark
{
    private const int RowsInRound = 6400, RowsOfSlowRound = 512;

    private static readonly Argument<string> TablePath = new("table");
    private static readonly Argument<string> Target = new("target") { Description = "A column of classes" };
    private static readonly Option<int[]> Batches = new("--batch") { DefaultValueFactory = static _ => [32, 256] };
    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 5 };
    private static readonly Option<string> Python = new("--python") { DefaultValueFactory = static _ => "python3" };
    private static readonly Option<string> Peer =
        new("--peer") { DefaultValueFactory = static _ => "benchmarks/peers/private_step_torch.py" };

    public static Command Command()
    {
        var command = new Command("private-step", "DP-SGD on a table beside plain steps and PyTorch's vmap of grad, on one thread")
        {
            TablePath, Target, Batches, Rounds, Python, Peer,
        };
        command.SetAction(RunAsync);
        return command;
    }

    private static async Task RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        var table = new PreparedTable(Table.Open(parsed.GetValue(TablePath)!), new TableTask(parsed.GetValue(Target)!));
        using InMemoryDataset data = Encode(table);
        nn.Module<Tensor, Tensor> network = TableModels.Create(table.Preprocessor);
        using var model = new ClientModel(network, TableModels.Loss);
        var initial = new float[model.Length];
        model.Read(initial);
        int rounds = parsed.GetValue(Rounds);
        Console.WriteLine($"{data.Count} rows, {model.Length} parameters");
        Console.WriteLine("| batch | plain, ms | private, ms | row by row, ms | vmap, ms | over plain | speed over vmap | error |");
        Console.WriteLine("| --- | --- | --- | --- | --- | --- | --- | --- |");
        foreach (int batch in parsed.GetValue(Batches)!)
        {
            string[] arguments = [parsed.GetValue(Peer)!, .. ListSizes(table.Preprocessor, network), $"{batch}", $"{rounds}"];
            string output = await ChildProcess.OutputAsync(parsed.GetValue(Python)!, arguments, cancellationToken);
            double[] peer = Array.ConvertAll(output.Trim().Split(' '), static text => double.Parse(text, CultureInfo.InvariantCulture));
            set_num_threads(1);
            Console.WriteLine(Measure(new Steps(model, data, initial, batch), peer));
        }
    }

    private static string Measure(Steps steps, double[] peer)
    {
        // The first rounds compile code.
        for (int round = 0; round < 3; round++) _ = (steps.TimePlain(), steps.TimePrivate(inBatches: true));
        (double Plain, double Private)[] times = [.. peer.Select(_ => (steps.TimePlain(), steps.TimePrivate(inBatches: true)))];
        double[] costs = [.. times.Select(static time => time.Private / time.Plain)];
        double[] speeds = [.. times.Zip(peer, static (time, ofPeer) => ofPeer / time.Private)];
        double[] milliseconds =
        [
            Statistics.Median(times.Select(static time => time.Plain)), Statistics.Median(times.Select(static time => time.Private)),
            steps.TimePrivate(inBatches: false), Statistics.Median(peer),
        ];
        string cells = string.Join(" | ", milliseconds.Select(static time => time.ToString("F2", CultureInfo.InvariantCulture)));
        string cost = FormattableString.Invariant($"{Statistics.Median(costs):F2} ({costs.Max():F2})");
        string speed = Statistics.MedianAndLowest(speeds);
        return FormattableString.Invariant($"| {steps.Batch} | {cells} | {cost} | {speed} | {steps.Compare():G2} |");
    }

    private static InMemoryDataset Encode(PreparedTable table)
    {
        EncodedRows[] chunks = [.. table.Read().Select(static chunk => chunk.Rows)];
        float[] features = [.. chunks.SelectMany(static chunk => chunk.Features)];
        long[] labels = [.. chunks.SelectMany(static chunk => chunk.Targets).Select(static label => (long)label)];
        return new(tensor(features, [labels.Length, table.Preprocessor.Width]), tensor(labels));
    }

    // The numbers, categories, category ids, inputs of the first linear layer, and classes.
    private static IEnumerable<string> ListSizes(TablePreprocessor preprocessor, nn.Module network)
    {
        CategoryEncoder[] categories = [.. preprocessor.Columns.OfType<CategoryEncoder>()];
        long[] sizes =
        [
            preprocessor.Width - categories.Length, categories.Length, categories.Sum(static column => column.Values.Count + 1),
            ((IRowwiseModel)network).Vector!.numel(), preprocessor.Target.Width,
        ];
        return sizes.Select(static size => $"{size}");
    }

    /// <summary>A site's whole steps with Adam. A private one includes its sampling and its cryptographic noise.</summary>
    private sealed record Steps(ClientModel Model, InMemoryDataset Data, float[] Initial, int Batch)
    {
        private readonly int[] rows = [.. Enumerable.Range(0, Data.Count)];
        private readonly LocalTraining plan = new(Epochs: 1, Batch, LearningRate: 3e-3) { Optimizer = "adam" };

        public double TimePlain()
        {
            LocalTraining limited = plan with { MaxSteps = RowsInRound / Batch };
            long start = Stopwatch.GetTimestamp();
            ClientUpdate update = Model.Train(0, Initial, Initial, Data, rows, limited, new FedAvg(), new(1, 0), default).Update;
            return Stopwatch.GetElapsedTime(start).TotalMilliseconds / update.Steps;
        }

        public double TimePrivate(bool inBatches)
        {
            Model.ClipsInBatches = inBatches;
            int steps = Math.Max(1, (inBatches ? RowsInRound : RowsOfSlowRound) / Batch);
            var round = new RoundPrivacy(PrivacyScope.Samples, (double)Batch / rows.Length, NoiseMultiplier: 1, steps, Clip: 1, 0, 0);
            long start = Stopwatch.GetTimestamp();
            Model.TrainPrivately(0, Initial, Initial, Data, rows, groups: null, plan, new FedAvg(), round, Batch, random: null, default);
            return Stopwatch.GetElapsedTime(start).TotalMilliseconds / steps;
        }

        /// <summary>Returns the distance between the clipped sums of both methods, relative to their norm.</summary>
        public double Compare()
        {
            Model.Write(Initial);
            float[] expected = Sum(inBatches: false);
            return TensorPrimitives.Distance(Sum(inBatches: true), expected) / TensorPrimitives.Norm(expected);
        }

        private float[] Sum(bool inBatches)
        {
            Model.ClipsInBatches = inBatches;
            var sum = new float[Model.Length];
            Model.SumClipped(sum, Data, [.. rows.Take(Batch).Select(static row => (long[])[row])], clip: 1);
            return sum;
        }
    }
}
