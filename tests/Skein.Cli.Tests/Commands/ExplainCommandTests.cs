using System.Text.Json;
using Skein.Edge;

namespace Skein.Cli.Tests;

/// <summary><c>skein explain</c>, <c>predict --explain</c> and <c>--threshold</c> in this process.</summary>
[Trait("Tier", "Full")]
public sealed class ExplainCommandTests : IDisposable
{
    private static readonly string[] Inputs = ["amount", "color", "day", "member", "note"];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-explain-").FullName;

    // Only the amount decides the price, and the labels that follow from it.
    public ExplainCommandTests()
    {
        var random = new Random(1);
        File.WriteAllLines(Data, ["amount,color,day,member,note,fraud,price,size", .. Enumerable.Range(0, 300).Select(_ => Row())]);

        string Row()
        {
            double amount = Math.Round(random.NextDouble(), 3);
            return string.Join(
                ',', amount, $"c{random.Next(4)}", $"2024-{random.Next(1, 13):00}-{random.Next(1, 29):00}", random.Next(2) == 0,
                $"the w{random.Next(20)} w{random.Next(20)} was w{random.Next(20)}", amount + (0.2 * random.NextDouble()) > 0.7 ? 1 : 0,
                (1000 * amount) + 0.5, $"s{(int)(2.99 * amount)}");
        }
    }

    private string Data => Path.Combine(folder, "data.csv");

    private string Run => Path.Combine(folder, "run");

    private string Output => Path.Combine(folder, "out.jsonl");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("mlp", "fraud")]
    [InlineData("linear", "price")]
    [InlineData("trees", "fraud")]
    public async Task The_deciding_column_ranks_first_and_contributions_add_up(string model, string target)
    {
        string few = Path.Combine(folder, "few.csv");
        await File.WriteAllLinesAsync(few, File.ReadLines(Data).Take(21));
        JsonElement summary = await JsonAsync(Train(target, "--model", model, "--column", "note:text"));

        JsonElement ranked = (await JsonAsync("explain", Run, few)).GetProperty("columns");
        JsonElement[] rows = await PredictAsync(Run, few, "--explain");

        foreach (JsonElement columns in (JsonElement[])[ranked, summary.GetProperty("column_importance").GetProperty("columns")])
        {
            Assert.Equal(Inputs, columns.EnumerateArray().Select(static column => column.GetProperty("name").GetString()).Order());
            Assert.Equal("amount", columns[0].GetProperty("name").GetString());
        }

        Assert.All(rows, row => Assert.Equal(
            target == "price" ? Number(row, "prediction") : Math.Log(Number(row, "probability_1") / Number(row, "probability_0")),
            Inputs.Append("base").Sum(column => Number(row, $"contribution_{column}")), 1e-6));
        Assert.Equal("amount", Inputs.MaxBy(column => rows.Sum(row => Math.Abs(Number(row, $"contribution_{column}")))));
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task The_threshold_of_training_is_stored_and_each_command_can_replace_it()
    {
        string onnx = Path.Combine(folder, "model.onnx");
        JsonElement summary = await JsonAsync(Train("fraud", "--model", "linear", "--threshold", "0.2", "--ignore", "note"));
        await JsonAsync("export", Run, "--output", onnx, "--threshold", "0.7");

        JsonElement[] stored = await PredictAsync(Run, Data);
        double[] probabilities = Array.ConvertAll(stored, static row => Number(row, "probability_1"));
        JsonElement evaluated = await JsonAsync("evaluate", onnx, Data, "--threshold", "0.4");
        JsonElement row = summary.GetProperty("test_charts").GetProperty("thresholds").EnumerateArray()
            .Single(static result => Number(result, "threshold") == 0.2);

        Assert.NotEqual(Decided(0.2), Decided(0.4));
        Assert.NotEqual(Decided(0.4), Decided(0.7));
        Assert.Equal(Decided(0.2), Labels(stored));
        Assert.Equal(Decided(0.4), Labels(await PredictAsync(Run, Data, "--threshold", "0.4")));
        Assert.Equal(Decided(0.7), Labels(await PredictAsync(onnx, Data)));
        Assert.Equal(Number(row, "f1"), Number(summary.GetProperty("test_metrics"), "f1"), 1e-12);
        Assert.Equal(Accuracy(0.4), Number(evaluated.GetProperty("metrics"), "accuracy"), 1e-12);
        using var edge = EdgePredictor.Open(onnx);
        Assert.Equal(Decided(0.7), File.ReadLines(Data).Skip(1).Select(line =>
            edge.Predict(Inputs[..4].Zip(line.Split(',')).ToDictionary(static x => x.First, static x => (object?)x.Second)).Label));

        string?[] Decided(double threshold) => Array.ConvertAll(probabilities, probability => probability >= threshold ? "1" : "0");

        double Accuracy(double threshold) =>
            File.ReadLines(Data).Skip(1).Zip(Decided(threshold)).Average(static row => row.First.Split(',')[5] == row.Second ? 1 : 0);

        static IEnumerable<string?> Labels(JsonElement[] rows) => rows.Select(static row => row.GetProperty("prediction").GetString());
    }

    [Theory]
    [InlineData("price", "is a number")]
    [InlineData("size", "has 3")]
    [Trait("Platform", "x64")]
    public async Task A_threshold_without_two_classes_is_refused_and_writes_nothing(string target, string reason)
    {
        string message = $"--threshold chooses between two classes, but '{target}' {reason}: remove the option";
        (int code, _, string[] errors) = await InProcess.RunAsync(Train(target, "--threshold", "0.3"));
        Assert.Equal((2, $"skein: {message}", false), (code, errors[^1], Directory.Exists(Run)));
        await JsonAsync(Train(target, "--model", "linear", "--max-steps", "1"));

        await InProcess.RefusesAsync(message, "predict", Run, Data, "--output", Output, "--threshold", "0.3");
        await InProcess.RefusesAsync(message, "evaluate", Run, Data, "--threshold", "0.3");
        await InProcess.RefusesAsync(message, "export", Run, "--output", Path.Combine(folder, "model.onnx"), "--threshold", "0.3");
        await InProcess.RefusesAsync("--threshold is 30: it must be…", "evaluate", Run, Data, "--threshold", "30");

        Assert.Equal([Data], Directory.GetFiles(folder));
    }

    [Fact]
    public async Task A_model_without_columns_is_not_explained()
    {
        await JsonAsync("train", "digits", "--max-steps", "1", "--run-dir", Run);

        await InProcess.RefusesAsync("…is not a table model…", "explain", Run, "digits");
        await InProcess.RefusesAsync("--explain needs a table model…", "predict", Run, "digits", "--output", Output, "--explain");
        await InProcess.RefusesAsync("--interval needs a regression…", "predict", Run, "digits", "--output", Output, "--interval", "0.9");
    }

    private static double Number(JsonElement fields, string name) => fields.GetProperty(name).GetDouble();

    private static async Task<JsonElement> JsonAsync(params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await InProcess.RunAsync([.. arguments, "--json"]);
        Assert.True(code == 0, string.Join('\n', errors));
        return JsonElement.Parse(output[^1]);
    }

    private string[] Train(string target, params string[] options) =>
    [
        "train", Data, "--target", target, "--ignore", string.Join(',', ((string[])["fraud", "price", "size"]).Except([target])),
        .. options.Contains("trees") ? [] : (string[])["--epochs", "25"], "--run-dir", Run, .. options,
    ];

    private async Task<JsonElement[]> PredictAsync(params string[] arguments)
    {
        await JsonAsync(["predict", .. arguments, "--output", Output]);
        return [.. File.ReadLines(Output).Select(static line => JsonElement.Parse(line))];
    }
}
