using System.Text;
using System.Text.Json;

namespace Skein.Cli.Tests;

/// <summary>Plants values in a table, and searches the files of each kind of model for them.</summary>
[Trait("Tier", "Full")]
public sealed class StoredValueTests : IDisposable
{
    private const string Stumps = "--model trees --trees 3 --tree-option num_leaves=2";
    private const string Blend = "--model auto --config";

    // A part of each column's values. That of a date is in seconds since 1970.
    private static readonly Dictionary<string, string> Planted = new()
    {
        ["id"] = "plantedid",
        ["secret"] = "plantedsecret",
        ["customer"] = "plantedcustomer",
        ["mail"] = "plantedmail",
        ["remark"] = "plantedword",
        ["salary"] = "7654321",
        ["born"] = "315532800",
    };

    private readonly string folder = Directory.CreateTempSubdirectory("skein-stored-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData($"--target y {Stumps} --ignore secret,z --group-column customer", "", "x y")]
    [InlineData("--target y --model linear --epochs 1 --ignore secret,z --group-column customer", "born mail remark salary", "x y")]
    [InlineData($"--target y --ignore secret,customer,z {Blend}", "", "x y")]
    [InlineData("--task anomaly --epochs 1 --ignore secret,customer,y,z", "mail salary", "x")]
    [InlineData("--task recommend --user-column customer --item-column mail --factors 2 --iterations 1", "mail", "")]
    [InlineData("--task forecast --target y --time-column born --frequency week --horizon 2 --trees 3", "", "born y")]
    public async Task Files_hold_only_the_columns_that_the_export_names(string options, string planted, string others)
    {
        string config = TaskSamples.Lines(folder, "job.yaml", ["resolved: members=trees,trees-rounds=3,trees-options=num_leaves=2"]);
        await TrainAsync(options, "run", options.EndsWith(Blend, StringComparison.Ordinal) ? [config] : []);

        JsonElement export = await NewTaskTests.JsonAsync("export", At("run"), "--output", At("export.onnx"));

        Assert.Equal(planted, FindPlanted(Directory.GetFiles(At("run/model"))));
        Assert.Equal(planted, FindPlanted(Directory.GetFiles(folder, "export.*")));
        Assert.Equal(
            $"{planted} {others}".Split(' ', StringSplitOptions.RemoveEmptyEntries).Order(),
            export.GetProperty("stored_columns").EnumerateObject().Select(static column => column.Name).Order());
    }

    [Fact]
    public async Task Unused_columns_change_no_prediction_and_raise_no_note()
    {
        JsonElement run = await TrainAsync($"--target y {Stumps} --ignore z --test-data", "run", At("table.csv"));

        string[] summary = await InProcess.SucceedsAsync("export", At("run"), "--output", At("export.onnx"));
        (_, string[] output, string[] errors) = await InProcess.RunAsync("evaluate", At("export.onnx"), At("table.csv"), "--json");

        Assert.Contains("  statistics  'x', 'y'", summary);
        Assert.DoesNotContain(errors, static line => line.Contains("column '", StringComparison.Ordinal));
        Assert.Equal(
            run.GetProperty("test_metrics").GetProperty("mae").GetDouble(),
            JsonElement.Parse(output[^1]).GetProperty("metrics").GetProperty("mae").GetDouble(), 1e-4);
    }

    [Fact]
    public async Task Retraining_learns_from_a_column_that_was_unused()
    {
        await TrainAsync($"--target y {Stumps} --ignore z", "first");
        string[] rows = File.ReadAllLines(At("table.csv"));
        string changed = TaskSamples.Lines(folder, "changed.csv", [rows[0].Replace("y,z", "z,y", StringComparison.Ordinal), .. rows[1..]]);

        JsonElement run = await NewTaskTests.JsonAsync(
            "train", changed, "--init-from", At("first"), "--trees", "1", "--tree-option", "learning_rate=1", "--tree-option",
            "num_leaves=2", "--tree-option", "feature_fraction=1", "--run-dir", At("run"));

        // No other column explains any of the new target.
        Assert.InRange(run.GetProperty("test_metrics").GetProperty("r2").GetDouble(), 0.9, 1);
        Assert.Equal("mail", FindPlanted(Directory.GetFiles(At("run/model"))));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Retraining_recognizes_trained_rows_despite_unused_columns(bool isWarned)
    {
        await TrainAsync($"--target y {Stumps} --ignore z", "first");
        string[] test = isWarned ? ["--test-data", TaskSamples.Lines(folder, "seen.csv", File.ReadLines(At("table.csv")).Take(150))] : [];

        JsonElement run = await NewTaskTests.JsonAsync(
            ["train", At("table.csv"), "--init-from", At("first"), "--trees", "1", "--run-dir", At("run"), .. test]);

        Assert.Equal(isWarned, run.GetProperty("warnings").ToString().Contains("was trained on about", StringComparison.Ordinal));
    }

    private static string FindPlanted(string[] files)
    {
        string content = string.Concat(files.Select(static file => File.ReadAllText(file, Encoding.Latin1)));
        IEnumerable<string> columns = Planted.Keys.Where(column => content.Contains(Planted[column], StringComparison.Ordinal));
        return string.Join(' ', columns.Order());
    }

    private string At(string name) => Path.Combine(folder, name);

    // The target y follows from x, and z from the mail.
    private Task<JsonElement> TrainAsync(string options, string run, params string[] paths)
    {
        var random = new Random(1);
        IEnumerable<string> rows =
            from row in Enumerable.Range(0, 400)
            let x = random.Next(12)
            let mail = random.Next(12)
            let remark = string.Join(' ', Enumerable.Range(0, 8).Select(_ => $"plantedword{random.Next(30)}"))
            let salary = random.Next(5) == 0 ? 7_654_321 : random.Next(7_000_000)
            let born = new DateOnly(1980, 1, 1).AddDays(7 * random.Next(40))
            select $"plantedid{row},plantedsecret{row % 3},plantedcustomer{random.Next(50)},plantedmail{mail},{remark},{salary},{born:O},"
                + $"{x},{(x > 5 ? 200 : 0)}.5,{(mail == 3 ? 9000 : 0) + random.Next(30)}";
        string data = TaskSamples.Lines(folder, "table.csv", ["id,secret,customer,mail,remark,salary,born,x,y,z", .. rows]);
        string[] task = options.StartsWith("--task", StringComparison.Ordinal) ? [] : ["--task", "regression"];
        return NewTaskTests.JsonAsync(["train", data, .. options.Split(' '), .. paths, .. task, "--run-dir", At(run)]);
    }
}
