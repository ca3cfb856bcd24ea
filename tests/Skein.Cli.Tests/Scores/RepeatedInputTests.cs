using System.Text.Json;

namespace Skein.Cli.Tests;

/// <summary>Bookings whose payees recur, within the training data and in the test data.</summary>
[Trait("Tier", "Full")]
public sealed class RepeatedInputTests : IDisposable
{
    private const int Payees = 30, Copies = 12;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-repeats-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Test_data_removes_no_row_and_its_new_inputs_get_a_score_of_their_own()
    {
        JsonElement result = await TrainAsync("--test-data", Write("june.csv", Enumerable.Range(0, Payees + 10)));

        JsonElement ofNew = await EvaluateAsync(Enumerable.Range(Payees, 10));
        Assert.Equal(Payees + 10, result.GetProperty("test_rows").GetInt32());
        // The model knows the 30 old payees, and gives the 10 new ones the same account, which is right for half.
        Assert.Equal(35 / 40.0, result.GetProperty("test_accuracy").GetDouble());
        Assert.All(ofNew.EnumerateObject(), metric =>
            Assert.Equal(metric.Value.GetDouble(), result.GetProperty("unseen_test_metrics").GetProperty(metric.Name).GetDouble(), 1e-6));
        Assert.Matches("30 of 40 rows in .* duplicate", result.GetProperty("warnings").ToString());
    }

    [Theory]
    [InlineData("--seed 0", true, true)]
    [InlineData("--validation-split 0.2", true, true)]
    [InlineData("--validation-metrics", true, true)]
    [InlineData("--seed 0", false, false, 3)]
    public async Task Frequent_inputs_are_refitted_by_default(string options, bool refits, bool isNoted, int? rules = null)
    {
        using var stored = new StoredRules(rules);
        JsonElement result = await TrainAsync(options.Split(' '));

        JsonElement saved = await EvaluateAsync(Enumerable.Range(0, Payees));
        Assert.Equal(refits, result.GetProperty("refitted").GetBoolean());
        Assert.Equal(isNoted, result.GetProperty("notices").ToString().Contains("frequent-inputs", StringComparison.Ordinal));
        // A fifth of the payees is held out, and half of those are guessed.
        Assert.Equal(refits ? 1 : 0.9, saved.GetProperty("accuracy").GetDouble(), 1e-9);
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0, 0.5);
    }

    [Fact]
    public async Task Retraining_a_refitted_model_on_the_same_rows_warns_of_its_score()
    {
        await TrainAsync();

        JsonElement result = await NewTaskTests.JsonAsync("train", Path.Combine(folder, "may.csv"), "--init-from", Run);

        Assert.Contains("trained on about 100% of the held-out rows", result.GetProperty("warnings").ToString(), StringComparison.Ordinal);
    }

    [Fact]
    public async Task Early_stopping_waits_until_frequent_inputs_are_learned()
    {
        // The accounts are unequally frequent, and the other payees say nothing about a new one.
        IEnumerable<string> bookings =
            from payee in Enumerable.Range(0, 400)
            from copy in Enumerable.Range(0, payee < Payees ? Copies : 1)
            select $"card payment shop{payee},{(payee % 2 == 0 || payee > 100 ? "food" : "rent")}";
        string data = TaskSamples.Lines(folder, "may.csv", bookings.Prepend("text,y"));

        await NewTaskTests.JsonAsync("train", data, "--target", "y", "--column", "text:text", "--model", "linear", "--run-dir", Run);

        Assert.Equal(1, (await EvaluateAsync(Enumerable.Range(0, Payees))).GetProperty("accuracy").GetDouble());
    }

    private string Write(string name, IEnumerable<int> payees) => TaskSamples.Lines(
        folder, name, payees.Select(static payee => $"card payment shop{payee},{(payee % 2 == 0 ? "food" : "rent")}").Prepend("text,y"));

    private Task<JsonElement> TrainAsync(params string[] options)
    {
        string data = Write("may.csv", Enumerable.Range(0, Payees * Copies).Select(static row => row % Payees));
        return NewTaskTests.JsonAsync(
            ["train", data, "--target", "y", "--column", "text:text", "--model", "linear", "--run-dir", Run, .. options]);
    }

    private async Task<JsonElement> EvaluateAsync(IEnumerable<int> payees) =>
        (await NewTaskTests.JsonAsync("evaluate", Run, Write("july.csv", payees))).GetProperty("metrics");
}
