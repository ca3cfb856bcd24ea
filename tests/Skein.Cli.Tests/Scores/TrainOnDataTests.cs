using System.Globalization;
using System.Text.Json;

namespace Skein.Cli.Tests;

/// <summary><c>skein train DATA</c>, <c>predict</c> and <c>evaluate</c> in this process.</summary>
public sealed class TrainOnDataTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-learn-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("mlp", "size", "fp32")]
    [InlineData("mlp", "color", "fp32", Traits = ["Duration", "Long"])]
    [InlineData("mlp", "dna", "fp32", Traits = ["Duration", "Long"])]
    [InlineData("mlp", "note", "bf16")]
    [InlineData("linear", "note", "fp32")]
    public async Task Model_finds_the_informative_column_and_predict_reproduces_its_metrics(string model, string column, string precision)
    {
        string train = Write("train.csv", column, 600), test = Write("test.csv", column, 100), output = Path.Combine(folder, "out.csv");
        // Most processors emulate bf16, at twenty times the cost.
        string epochs = precision == "bf16" ? "3" : "12";

        JsonElement summary = await JsonAsync(
            "train", train, "--target", "label", "--test-data", test, "--model", model, "--precision", precision, "--epochs", epochs,
            "--run-dir", Run);
        JsonElement evaluated = await JsonAsync("evaluate", Run, test);
        await JsonAsync("predict", summary.GetProperty("model_directory").GetString()!, test, "--output", output);

        double accuracy = File.ReadLines(output).Zip(File.ReadLines(test)).Skip(1)
            .Average(static row => row.First.Split(',')[0] == row.Second.Split(',')[^1] ? 1 : 0);
        Assert.InRange(accuracy, 0.85, 1);
        Assert.Equal(accuracy, summary.GetProperty("test_metrics").GetProperty("accuracy").GetDouble(), 1e-9);
        Assert.Equal(accuracy, evaluated.GetProperty("metrics").GetProperty("accuracy").GetDouble(), 1e-9);
        Assert.Equal(("classification", 100), (summary.GetProperty("task").GetString(), evaluated.GetProperty("rows").GetInt32()));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("--model trees --trees 5")]
    [InlineData("--model linear --max-steps 3 --weight-column w")]
    [InlineData("--model trees --trees 5 --group-column shop")]
    public async Task Test_rows_with_unknown_labels_count_as_wrong_as_they_do_in_evaluate(string options)
    {
        string train = WriteKinds("train.csv", 0, kinds: 3), test = WriteKinds("test.csv", 1000, kinds: 5);
        string output = Path.Combine(folder, "out.csv");

        JsonElement summary =
            await JsonAsync(["train", train, "--target", "label", "--test-data", test, .. options.Split(' '), "--run-dir", Run]);

        await JsonAsync("predict", Run, test, "--output", output);
        bool isWeighted = options.Contains("--weight-column", StringComparison.Ordinal);
        (double Weight, bool IsRight)[] rows =
        [
            .. from row in File.ReadLines(output).Zip(File.ReadLines(test)).Skip(1)
               let cells = row.Second.Split(',')
               select (isWeighted ? double.Parse(cells[1], CultureInfo.InvariantCulture) : 1, row.First.Split(',')[0] == cells[^1]),
        ];
        double accuracy = rows.Where(static row => row.IsRight).Sum(static row => row.Weight) / rows.Sum(static row => row.Weight);
        JsonElement metrics = summary.GetProperty("test_metrics");
        Assert.Equal(accuracy, metrics.GetProperty("accuracy").GetDouble(), 1e-6);
        Assert.Equal(200, summary.GetProperty("test_rows").GetInt32());
        Assert.All(
            (await JsonAsync("evaluate", Run, test)).GetProperty("metrics").EnumerateObject(),
            metric => Assert.Equal(metric.Value.GetDouble(), metrics.GetProperty(metric.Name).GetDouble(), 1e-4));

        string WriteKinds(string name, int first, int kinds) => TaskSamples.Lines(folder, name,
        [
            "x,w,shop,label",
            .. Enumerable.Range(first, 200).Select(row =>
                FormattableString.Invariant($"{(row % kinds) + Math.Sin(row):F5},{1 + (row % 10)},s{row / 10},k{row % kinds}")),
        ]);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Regression_predicts_in_the_units_of_the_target()
    {
        string data = Path.Combine(folder, "line.csv"), output = Path.Combine(folder, "out.csv");
        await File.WriteAllLinesAsync(data, ["x,price", .. Enumerable.Range(50, 200).Select(static x => $"{x}.5,{450_000 + (1000 * x)}")]);

        JsonElement summary = await JsonAsync("train", data, "--target", "price", "--epochs", "40", "--run-dir", Run);
        await JsonAsync("predict", Run, data, "--output", output);

        Assert.Equal(600_000, double.Parse(File.ReadLines(output).ElementAt(101), CultureInfo.InvariantCulture), 5000.0);
        Assert.InRange(summary.GetProperty("baseline_metrics").GetProperty("rmse").GetDouble(), 55_000, 60_000);
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("digits", 360)]
    [InlineData("hospitals", 285)]
    [Trait("Platform", "x64")]
    public async Task Workload_name_selects_its_test_split_for_a_model_and_its_export(string workload, int rows)
    {
        string onnx = Path.Combine(folder, "model.onnx"), output = Path.Combine(folder, "out.csv");
        JsonElement summary = await JsonAsync("train", workload, "--epochs", "1", "--run-dir", Run);
        await JsonAsync("export", Run, "--output", onnx);

        foreach (string model in (string[])[Run, onnx])
        {
            JsonElement metrics = (await JsonAsync("evaluate", model, workload)).GetProperty("metrics");
            await JsonAsync("predict", model, workload, "--output", output);

            Assert.Equal(summary.GetProperty("test_accuracy").GetDouble(), metrics.GetProperty("accuracy").GetDouble(), 1e-6);
            Assert.Equal(rows + 1, File.ReadLines(output).Count());
            await InProcess.RefusesAsync("'fashion-mnist' names a workload…", ["evaluate", model, "fashion-mnist"]);
        }
    }

    [Theory]
    [InlineData("pass --target …size, color…", "")]
    [InlineData("…has no column 'lable'…", "--target lable")]
    [InlineData("…has no column 'sise'…", "--target label --ignore color,sise")]
    [InlineData("…line 2…", "--target color --task regression")]
    [InlineData("--validation-split is 1…", "--target label --validation-split 1")]
    [InlineData("…'size:float' is not NAME:TYPE…", "--target label --column size:float")]
    [InlineData("…missing.csv…", "--target label --test-data missing.csv")]
    [InlineData("unknown model…mlp, linear, …trees…", "--target label --model cnn")]
    [InlineData("--trees needs --model trees", "--target label --trees 5")]
    [InlineData("--target does not apply…", "--target label --task language-model")]
    public async Task Bad_options_are_refused_before_any_file_is_written(string message, string options)
    {
        string[] words = options.Split(' ', StringSplitOptions.RemoveEmptyEntries);
        await InProcess.RefusesAsync(message, ["train", Write("data.csv", "size", 50), .. words, "--run-dir", Run]);
        Assert.False(Directory.Exists(Run));
    }

    [Fact]
    public async Task Reading_options_apply_to_train_evaluate_and_predict()
    {
        string data = Path.Combine(folder, "days.csv"), output = Path.Combine(folder, "out.csv");
        await File.WriteAllLinesAsync(data, ["day,y", .. Enumerable.Range(0, 40).Select(static n => $"{(n % 9) + 1}/11/2024,{n % 2}")]);
        string[] train = ["train", data, "--target", "y", "--max-steps", "2", "--run-dir", Run];

        await InProcess.RefusesAsync("…--date-order…", train);
        await JsonAsync([.. train, "--date-order", "dmy"]);
        await JsonAsync("predict", Run, data, "--output", output, "--separator", ",");

        Assert.Equal(40, (await JsonAsync("evaluate", Run, data, "--header", "true")).GetProperty("rows").GetInt32());
        await InProcess.RefusesAsync("…column_1…", ["predict", Run, data, "--output", output, "--header", "false"]);
    }

    private static async Task<JsonElement> JsonAsync(params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await InProcess.RunAsync([.. arguments, "--json"]);
        Assert.True(code == 0, string.Join('\n', errors));
        return JsonSerializer.Deserialize<JsonElement>(output[^1]);
    }

    /// <summary>Writes random columns, of which one decides the label.</summary>
    private string Write(string name, string informative, int rows)
    {
        var random = new Random(rows);
        string path = Path.Combine(folder, name);
        File.WriteAllLines(path, ["size,color,note,dna,label", .. Enumerable.Range(0, rows).Select(_ => Row(random.Next(2)))]);
        return path;

        string Row(int label)
        {
            int Bit(string column) => column == informative ? label : random.Next(2);
            string dna = random.GetString("ACGT", 16).Insert(random.Next(16), Bit("dna") == 1 ? "GATTACA" : "CCGGTTC");
            return string.Join(
                ',', (Bit("size") * 100) + random.Next(90), $"c{(2 * random.Next(5)) + Bit("color")}",
                $"the w{random.Next(20)} w{random.Next(20)} was {(Bit("note") == 1 ? "good" : "bad")}", dna, label == 1 ? "Yes" : "No");
        }
    }
}
