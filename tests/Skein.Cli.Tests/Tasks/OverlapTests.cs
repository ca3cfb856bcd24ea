using System.Text.Json;

namespace Skein.Cli.Tests;

/// <summary>What <c>skein evaluate</c> says about rows that the model may have learned.</summary>
[Trait("Tier", "Full")]
public sealed class OverlapTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-overlap-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    internal static string[] ListCodes(JsonElement result) =>
        [.. result.GetProperty("notices").EnumerateArray().Select(static notice => notice.GetProperty("code").GetString()!)];

    [Theory]
    [InlineData("--model trees --trees 3")]
    [InlineData("--model mlp --max-steps 2")]
    public async Task Trained_rows_are_recognized_in_any_file_but_only_with_the_run(string options)
    {
        string data = WriteRows("data.csv", 0, 400);
        string[] split = ["--test-data", WriteRows("test.csv", 1000, 40), "--validation-split", "0.25"];
        await InProcess.SucceedsAsync(["train", data, "--target", "y", .. split, .. options.Split(' '), "--run-dir", Run]);

        // Half of these are in the data, of which three quarters are trained on.
        JsonElement mixed = await NewTaskTests.JsonAsync("evaluate", Run, WriteRows("mixed.csv", 0, 800));
        Assert.Equal(500, mixed.GetProperty("rows").GetInt32());
        Assert.Equal(["held-out-rows"], ListCodes(mixed));
        Assert.Null(await FindOverlapAsync(Run, WriteRows("data.csv", 400, 400)));
        string shared = Path.Combine(folder, "shared");
        Directory.Move(Path.Combine(Run, "model"), shared);
        Assert.StartsWith("note: no record shows", await FindOverlapAsync(shared, data), StringComparison.Ordinal);
    }

    [Fact]
    public async Task Trained_images_are_recognized_in_another_folder()
    {
        TaskSample sample = TaskSamples.All["ImageClassificationTask"];
        string images = sample.Write(folder);
        JsonElement trained = await NewTaskTests.JsonAsync("train", images, "--max-steps", "1", "--run-dir", Run);
        Directory.Move(images, $"{images}-moved");

        JsonElement score = await NewTaskTests.JsonAsync("evaluate", Run, $"{images}-moved");

        Assert.Equal(trained.GetProperty("test_rows").GetInt32(), score.GetProperty("rows").GetInt32());
        Assert.Equal(GetAuc(trained, "test_metrics"), GetAuc(score, "metrics"), 1e-6);
    }

    [Fact]
    public async Task The_score_of_mixed_rows_is_that_of_the_new_ones_and_trained_rows_alone_are_refused()
    {
        string data = WriteRows("data.csv", 0, 200);
        await InProcess.SucceedsAsync("train", data, "--target", "y", "--model", "trees", "--trees", "3", "--refit", "--run-dir", Run);

        JsonElement mixed = await NewTaskTests.JsonAsync("evaluate", Run, WriteRows("mixed.csv", 0, 300));

        JsonElement alone = await NewTaskTests.JsonAsync("evaluate", Run, WriteRows("new.csv", 200, 100));
        Assert.Equal(GetAuc(alone, "metrics"), GetAuc(mixed, "metrics"), 1e-9);
        await InProcess.RefusesAsync("…trained on every row of …data.csv…", "evaluate", Run, data);
    }

    [Fact]
    public async Task The_training_file_of_a_run_that_recorded_only_a_sample_is_refused()
    {
        string data = WriteRows("data.csv", 0, 2000);
        await InProcess.SucceedsAsync("train", data, "--target", "y", "--model", "trees", "--trees", "2", "--run-dir", Run);

        await InProcess.RefusesAsync("…trained on …data.csv…", "evaluate", Run, data);
    }

    [Fact]
    public async Task Rows_that_repeat_by_chance_are_judged_by_their_path()
    {
        string[] rows = ["a,b,y", .. Enumerable.Range(0, 300).Select(static row => $"a{row % 3},b{row % 4},{row % 7 % 2}")];
        string data = Path.Combine(folder, "data.csv"), other = Path.Combine(folder, "other.csv");
        File.WriteAllLines(data, rows);
        File.WriteAllLines(other, rows);
        await InProcess.SucceedsAsync("train", data, "--target", "y", "--model", "trees", "--trees", "2", "--run-dir", Run);

        Assert.Contains($"warning: the model was trained on {data}", await FindOverlapAsync(Run, data), StringComparison.Ordinal);
        Assert.StartsWith("note: no record shows", await FindOverlapAsync(Run, other), StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_built_in_language_model_has_the_loss_of_its_run_on_its_test_data()
    {
        string text = TaskSamples.All["LanguageModelTask"].Write(folder), test = Path.Combine(folder, "later.txt");
        File.WriteAllText(test, string.Concat(Enumerable.Range(0, 30).Select(static line => $"line {line} is new\n")));
        JsonElement trained = await NewTaskTests.JsonAsync(
            "train", text, "--task", "language-model", "--model", "gpt-tiny", "--context", "8", "--max-steps", "2", "--test-data", test,
            "--run-dir", Run);

        JsonElement score = await NewTaskTests.JsonAsync("evaluate", Run, test);

        Assert.Equal(trained.GetProperty("test_loss").GetDouble(), score.GetProperty("metrics").GetProperty("loss").GetDouble(), 1e-4);
        Assert.Empty(ListCodes(score));
    }

    private static double GetAuc(JsonElement result, string metrics) => result.GetProperty(metrics).GetProperty("auc").GetDouble();

    private static async Task<string?> FindOverlapAsync(string model, string data)
    {
        string[] lines = await InProcess.SucceedsAsync("evaluate", model, data);
        return lines.SingleOrDefault(static line => line.Contains("metrics are too good", StringComparison.Ordinal));
    }

    private string WriteRows(string name, int first, int count)
    {
        string file = Path.Combine(folder, name);
        File.WriteAllLines(file, ["a,b,same,y", .. Enumerable.Range(first, count).Select(Describe)]);
        return file;

        static string Describe(int row) => FormattableString.Invariant($"{Math.Sin(row):F5},{Math.Cos(3 * row):F5},1,{row * 7 % 5 % 2}");
    }
}
