using System.Globalization;
using System.Text.Json;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Cli.Tests;

/// <summary>Columns whose distribution would hide their signal from a network.</summary>
[Trait("Tier", "Full")]
public sealed class SignalTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-signal-").FullName;
    private readonly Random random = new(1);

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Platform", "x64")]
    public async Task A_skewed_amount_is_predicted_with_a_small_relative_error_by_the_model_and_its_export()
    {
        double[] amounts = [.. Enumerable.Range(0, 600).Select(_ => Math.Exp(3 + (1.5 * Normal())))];
        string data = Write("train", amounts[..500].Select(x => $"{x},{3 * x}"));
        string test = Write("test", amounts[500..].Select(x => $"{x},0"));

        await NewTaskTests.JsonAsync("train", data, "--target", "y", "--epochs", "40", "--run-dir", Run);
        double[] predicted = await PredictAlikeAsync(test);

        Assert.InRange(predicted.Zip(amounts[500..], (price, x) => Math.Abs((price / (3 * x)) - 1)).Order().ElementAt(50), 0, 0.05);
        Assert.All(predicted, price => Assert.True(price > 0));
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task Large_numbers_in_a_narrow_range_keep_their_digits_in_the_model_and_its_export()
    {
        string[] rows = [.. Enumerable.Range(0, 300).Select(_ => 50 * random.NextDouble()).Select(y => $"{1.7e12 + y},{y}")];
        string data = Write("train", [.. rows[..250], "0,25"]), test = Write("test", rows[250..]);

        await NewTaskTests.JsonAsync("train", data, "--target", "y", "--epochs", "30", "--run-dir", Run);

        Assert.Equal(rows[250..].Select(row => Parse(row.Split(',')[1])), await PredictAlikeAsync(test), (a, b) => Math.Abs(a - b) < 5);
    }

    [Theory]
    [InlineData(999_999)]
    [InlineData(-9999)]
    public async Task One_extreme_target_is_named_and_does_not_ruin_the_model(double extreme)
    {
        string[] rows = [.. Enumerable.Range(0, 400).Select(_ => Normal()).Select(x => $"{x},{(10 * x) + Normal()}")];
        string data = Write("train", [$"0.5,{extreme}", .. rows[..300]]), test = Write("test", rows[300..]);

        JsonElement result =
            await NewTaskTests.JsonAsync("train", data, "--target", "y", "--test-data", test, "--epochs", "25", "--run-dir", Run);

        Assert.InRange(result.GetProperty("test_metrics").GetProperty("rmse").GetDouble(), 0, 2.5);
        Assert.Contains(new PreparedTable(Table.Open(data), new("y")).Warnings, warning => warning.Contains($"({extreme} in "));
    }

    [Theory]
    [InlineData("9999-12-31", 100)]
    [InlineData("9999-12-31 23:59:59", 2)]
    [InlineData("1900-01-01", 10)]
    [InlineData("1970-01-01", 10)]
    public void A_placeholder_date_does_not_stretch_the_trend(string placeholder, int oneIn)
    {
        var first = new DateTime(2020, 1, 1);
        IEnumerable<string> rows = Enumerable.Range(0, 1000)
            .Select(row => $"{(row % oneIn == 1 ? placeholder : $"{first.AddDays(row % 100 * 10):yyyy-MM-dd}")},{Normal()},{Normal()}");

        var table = new PreparedTable(Table.Open(TaskSamples.Lines(folder, "dates.csv", rows.Prepend("day,x,y"))), new("y"));

        var dates = (DateTimeEncoder)table.Preprocessor.Columns[0];
        Assert.Equal((first - DateTime.UnixEpoch).TotalSeconds, dates.Start);
        Assert.InRange((dates.End - dates.Start) / 86_400, 980, 990);
        Assert.Contains(table.Notices, notice => notice.Contains(placeholder[..10]));
    }

    [Fact]
    public void A_target_that_float32_resolves_coarsely_gets_a_warning() => Assert.Contains(
        "subtract", Assert.Single(Prepare(Enumerable.Range(0, 100).Select(row => $"{Normal()},{1e7 + (row / 3.0)}")).Warnings));

    [Fact]
    public void Ordinary_columns_get_no_special_scale()
    {
        PreparedTable table = Prepare(Enumerable.Range(0, 3000).Select(row => $"{(row % 20 == 0 ? Normal() : 0.1)},{100 + Normal()}"));

        Assert.True(table.Preprocessor.Columns is [NumberEncoder { Offset: 0, LogScale: null }]);
        Assert.True(table.Preprocessor.Target is { IsSkewed: false, Low: null });
        Assert.Empty(table.Warnings);
    }

    [Theory]
    [InlineData("1", "2", null, "1")]
    [InlineData("2", "1", null, "1")]
    [InlineData("0", "1", null, "1")]
    [InlineData("F", "M", null, "F")]
    [InlineData("F", "T", null, "T")]
    [InlineData("C", "T", null, "C")]
    [InlineData("2", "4", null, "2")]
    [InlineData("maybe", "yes", null, "yes")]
    [InlineData("fraud", "ok", "OK", "ok")]
    [InlineData("1", "0", "0.0", "0")]
    public void The_positive_class_is_the_chosen_or_the_true_or_the_rarer_label(string rare, string usual, string? chosen, string expected)
    {
        string data = Write("train", Enumerable.Range(0, 40).Select(row => $"{Normal()},{(row % 5 == 0 ? rare : usual)}"));

        var target = new PreparedTable(Table.Open(data), new("y") { PositiveLabel = chosen }).Preprocessor.Target;

        Assert.Equal(expected, target.Labels[target.PositiveClass]);
    }

    [Theory]
    [InlineData("a b", "--positive c is not a class of 'y': choose one of 'a', 'b'")]
    [InlineData("a b c", "--positive c needs two classes, but 'y' has 3")]
    [InlineData("0.5 1.5 2.5", "--positive needs classes, but 'y' is a number")]
    public Task A_positive_label_that_does_not_apply_is_refused(string labels, string message) => InProcess.RefusesAsync(
        message, "train", Write("train", Enumerable.Range(0, 9).SelectMany(_ => labels.Split(' ')).Select(y => $"{Normal()},{y}")),
        "--target", "y", "--positive", "c");

    private static double Parse(string cell) => double.Parse(cell, CultureInfo.InvariantCulture);

    private double Normal() => Math.Sqrt(-2 * Math.Log(1 - random.NextDouble())) * Math.Cos(Math.Tau * random.NextDouble());

    private string Write(string name, IEnumerable<string> rows) => TaskSamples.Lines(folder, $"{name}.csv", rows.Prepend("x,y"));

    private PreparedTable Prepare(IEnumerable<string> rows) => new(Table.Open(Write("train", rows)), new("y"));

    private async Task<double[]> PredictAlikeAsync(string data)
    {
        string onnx = Path.Combine(folder, "model.onnx");
        await NewTaskTests.JsonAsync("export", Run, "--output", onnx);
        double[] predicted = await PredictAsync(Run);
        Assert.Equal(predicted, await PredictAsync(onnx), (a, b) => Math.Abs(a - b) < 1e-4 * (1 + Math.Abs(a)));
        return predicted;

        async Task<double[]> PredictAsync(string model)
        {
            string output = Path.Combine(folder, "predictions.csv");
            await NewTaskTests.JsonAsync("predict", model, data, "--output", output);
            return [.. File.ReadLines(output).Skip(1).Select(Parse)];
        }
    }
}
