using System.Globalization;
using Skein.Data;
using Skein.Edge;

namespace Skein.Cli.Tests;

[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class QuantityTests : IDisposable
{
    private const string Header = "area;use;shop";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-quantities-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_model_and_its_export_read_units_and_keys_alike_and_notice_other_units()
    {
        string train = PathOf("train.csv"), run = PathOf("run"), onnx = PathOf("model.onnx");
        await File.WriteAllLinesAsync(train, Enumerable.Range(0, 1200).Select(FormatRow).Prepend($"{Header};price"));
        await RunAsync(0, "train", train, "--target", "price", "--model", "trees", "--run-dir", run);
        await RunAsync(0, "export", run, "--output", onnx);
        await RunAsync(0, "evaluate", onnx, train);

        using var device = EdgePredictor.Open(onnx);
        string[] rows = ["20,5 m2;3 kWh;1", "20,5;3;1", "20,5m2;3 MJ;1", "20,5 m2;;1"];
        Prediction[] results = Array.ConvertAll(rows, row => device.Predict(ToRecord(row)));
        float[] values = Array.ConvertAll(results, static result => result.Value!.Value);
        Assert.Equal(20 + 3 + 370, values[0], 15f);
        Assert.Equal((values[0], values[2]), (values[1], values[3]));
        Assert.Contains(new UnusualValue("use", UnusualKind.Notation), results[2].Unusual);
        foreach (string model in (string[])[run, onnx])
        {
            Assert.Contains("not numbers in 'kWh'", await PredictAsync(0, model, rows), StringComparison.Ordinal);
            IEnumerable<string> written = File.ReadLines(PathOf("out.csv")).Skip(1);
            Assert.All(written.Zip(values), static row =>
                Assert.Equal(float.Parse(row.First, CultureInfo.InvariantCulture), row.Second, 0.01f));
        }

        foreach (string row in (string[])["220 sq ft;3 kWh;1", "$20;3 kWh;1"])
        {
            Assert.Contains("unit 'm2'", await PredictAsync(2, run, [row]), StringComparison.Ordinal);
            Assert.Throws<InvalidDataException>(() => device.Predict(ToRecord(row)));
        }
    }

    [Theory]
    [InlineData(5, "-30")]
    [InlineData(6, "30")]
    public async Task A_model_and_its_export_read_dashed_cents_as_they_were_trained(int rules, string plain)
    {
        string train = PathOf("train.csv"), run = PathOf("run"), onnx = PathOf("model.onnx");
        IEnumerable<string> rows = Enumerable.Range(0, 200).Select(static row => $"{row - 100},5;{row % 3};{row % 5};{row}");
        await File.WriteAllLinesAsync(train, rows.Prepend($"{Header};price"));
        await NewTaskTests.TrainAsync(new() { Workload = train, Target = "price", Model = "trees", DataRules = rules, RunDirectory = run });
        await RunAsync(0, "export", run, "--output", onnx);

        using var device = EdgePredictor.Open(onnx);
        Assert.Equal(device.Predict(ToRecord($"{plain};1;1")).Value, device.Predict(ToRecord("30,-;1;1")).Value);
        foreach (string model in (string[])[run, onnx])
        {
            string notes = await PredictAsync(0, model, [$"{plain};1;1", "30,-;1;1"]);
            Assert.Single(File.ReadLines(PathOf("out.csv")).Skip(1).Distinct());
            Assert.Equal(rules == 5, notes.Contains("read as negative", StringComparison.Ordinal));
        }
    }

    [Fact]
    public async Task Converting_a_file_keeps_its_units()
    {
        string[] lines = ["engine", "1248 CC", "998 CC", "1498 CC"];
        await File.WriteAllLinesAsync(PathOf("cars.csv"), lines);
        await RunAsync(0, "data", "convert", PathOf("cars.csv"), PathOf("out.csv"));
        Assert.Equal(lines, await File.ReadAllLinesAsync(PathOf("out.csv")));
    }

    private static string FormatRow(int row)
    {
        int area = row % 41, use = row % 23, shop = row % 60;
        return $"{area},5 m2;{use} {(row % 97 == 0 ? "MJ" : "kWh")};{shop};R$ {area + use + (10 * (shop * 37 % 60))},50";
    }

    private static Dictionary<string, object?> ToRecord(string row) =>
        Header.Split(';').Zip(row.Split(';')).ToDictionary(static cell => cell.First, static cell => (object?)cell.Second);

    private static async Task<string> RunAsync(int expectedCode, params string[] arguments)
    {
        (int code, _, string[] errors) = await InProcess.RunAsync(arguments);
        string messages = string.Join('\n', errors);
        Assert.True(code == expectedCode, messages);
        return messages;
    }

    private async Task<string> PredictAsync(int expectedCode, string model, string[] rows)
    {
        await File.WriteAllLinesAsync(PathOf("new.csv"), rows.Prepend(Header));
        return await RunAsync(expectedCode, "predict", model, PathOf("new.csv"), "--output", PathOf("out.csv"));
    }

    private string PathOf(string name) => Path.Combine(folder, name);
}
