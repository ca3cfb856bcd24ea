using System.Text.RegularExpressions;
using Skein.Hosting.Observability;
using Skein.Jobs.Results.Outcome;
using Skein.Training;
using Skein.Training.Loop.BuiltIn;

namespace Skein.Cli.Tests;

/// <summary>Each test changes a command exactly as its warning says, and checks that the model improves.</summary>
[Trait("Tier", "Full")]
public sealed partial class AdviceTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-advice-").FullName;
    private int runs;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("--learning-rate 5")]
    [InlineData("--learning-rate 2.5")]
    [InlineData("--learning-rate 1e-7")]
    public async Task The_suggested_rate_learns_the_digits(string options)
    {
        (TrainSummary before, TrainSummary after) = await FollowAsync("at-chance", ["train", "digits", "--max-steps", "90"], options);

        Assert.InRange(before.TestAccuracy!.Value, 0, 0.3);
        Assert.InRange(after.TestAccuracy!.Value, 0.9, 1);
    }

    [Theory]
    [InlineData("train --epochs 12", "--optimizer sgd")]
    [InlineData("train --epochs 12", "--optimizer sgd --learning-rate 0.0003")]
    [InlineData("train --epochs 12", "--model linear")]
    [InlineData("train --model trees", "--tree-option min_data_in_leaf=5000")]
    [InlineData("federated simulate --clients 2 --rounds 20 --local-epochs 1", "--optimizer sgd --learning-rate 0.001")]
    public async Task A_model_that_stood_still_learns_the_table(string command, string options)
    {
        string table = WriteTable(static (a, b, _) => a * b > 0);

        (TrainSummary before, TrainSummary after) =
            await FollowAsync("at-chance", [.. command.Split(' '), table, "--target", "y"], options);

        Assert.DoesNotContain("below", ReadWarning(before, "at-chance"), StringComparison.Ordinal);
        Assert.InRange(after.TestMetrics!["auc"], 0.95, 1);
    }

    [Theory]
    [InlineData("train --learning-rate 0.02", "--learning-rate below")]
    [InlineData("federated simulate --clients 2 --rounds 20 --local-epochs 1 --compression int8", "--compression")]
    public async Task Random_labels_are_no_evidence_against_an_option(string command, string blamed)
    {
        string table = WriteTable(static (_, _, noise) => noise > 0);

        TrainSummary run = await TrainAsync([.. command.Split(' '), table, "--target", "y"]);

        Assert.DoesNotContain(blamed, ReadWarning(run, "at-chance"), StringComparison.Ordinal);
    }

    [Fact]
    public async Task The_suggested_threshold_finds_a_rare_class()
    {
        string table = WriteTable(static (a, _, noise) => a + noise > 1.4);

        (TrainSummary before, TrainSummary after) =
            await FollowAsync("finds-nothing", ["train", table, "--target", "y", "--model", "trees"], "--threshold 0.999");

        Assert.Equal(0, before.TestRecall);
        Assert.InRange(after.TestRecall!.Value, 0.3, 1);
    }

    [Theory]
    [InlineData(0.57, "without --learning-rate")]
    [InlineData(0.9, "--threshold")]
    public async Task Only_a_model_that_ranks_well_is_told_to_lower_its_threshold(double auc, string advice)
    {
        TrainSummary run = await TrainAsync(["train", WriteTable(static (a, _, _) => a > 0), "--target", "y", "--max-steps", "1"]);
        run = run with { TestMetrics = new Dictionary<string, double> { ["auc"] = auc, ["f1"] = 0 } };

        Notice? warning = new OutcomeEvidence(run, guessing: null).WarnOfNothingFound("compare with a run without --learning-rate");

        Assert.Contains(advice, warning!.Text, StringComparison.Ordinal);
    }

    [Fact]
    public async Task The_rate_that_an_error_suggests_keeps_the_loss_finite()
    {
        string[] command = ["train", WriteTable(static (a, b, _) => a * b > 0), "--target", "y", "--epochs", "12"];
        (int code, _, string[] errors) =
            await InProcess.RunAsync([.. command, "--learning-rate", "1000", "--run-dir", Path.Combine(folder, "diverged")]);
        Assert.Equal(ExitCodes.Failed, code);
        Assert.DoesNotContain(Diagnosis.Of(Path.Combine(folder, "diverged")), static found => found.Cause == "bad-batch");

        TrainSummary after = await TrainAsync([.. command, .. Apply(errors[^1], "--learning-rate 1000")]);

        Assert.InRange(after.TestMetrics!["auc"], 0.95, 1);
    }

    [Theory]
    [InlineData(0, false)]
    [InlineData(1, true)]
    public void A_loss_that_is_NaN_before_any_update_is_not_blamed_on_the_rate(int finiteSteps, bool namesRate)
    {
        var guard = new DivergenceGuard(group: null, rank: 0, "lower the rate");
        guard.Check(new StepInfo { Step = finiteSteps });

        Exception error = Assert.ThrowsAny<InvalidOperationException>(() => guard.Watch(double.NaN));

        Assert.Equal(namesRate, error.Message.Contains("lower the rate", StringComparison.Ordinal));
    }

    private static string ReadWarning(TrainSummary run, string code) => Assert.Single(run.Notices, notice => notice.Code == code).Text;

    private static IEnumerable<string> Apply(string advice, string options)
    {
        Dictionary<string, string> values = options.Split(' ').Chunk(2).ToDictionary(static pair => pair[0], static pair => pair[1]);
        if (Replacement().Match(advice) is { Success: true } match) values[match.Groups["option"].Value] = match.Groups["value"].Value;
        else foreach (Capture option in Removal().Match(advice).Groups["option"].Captures) values.Remove(option.Value);
        return values.SelectMany(static option => new[] { option.Key, option.Value });
    }

    [GeneratedRegex(@"(?<option>--[a-z-]+)[^;]*(such as|default of) (?<value>[\d.E-]+)|compare with (?<option>--model) (?<value>\w+)")]
    private static partial Regex Replacement();

    [GeneratedRegex("without (?<option>--[a-z-]+)( and (?<option>--[a-z-]+))*")]
    private static partial Regex Removal();

    private async Task<(TrainSummary Before, TrainSummary After)> FollowAsync(string code, string[] command, string options)
    {
        TrainSummary before = await TrainAsync([.. command, .. options.Split(' ')]);
        TrainSummary after = await TrainAsync([.. command, .. Apply(ReadWarning(before, code), options)]);
        return (before, after);
    }

    private async Task<TrainSummary> TrainAsync(string[] command)
    {
        string run = Path.Combine(folder, $"run-{++runs}");
        await InProcess.SucceedsAsync([.. command, "--run-dir", run]);
        return TrainSummary.Read(run)!;
    }

    // The label follows from the columns a and b, and from a number that the table does not hold.
    private string WriteTable(Func<double, double, double, bool> label)
    {
        var random = new Random(1);
        List<string> lines = ["a,b,y"];
        for (int row = 0; row < 2000; row++)
        {
            double a = Draw();
            double b = Draw();
            lines.Add(FormattableString.Invariant($"{a:F4},{b:F4},{label(a, b, Draw())}"));
        }

        string path = Path.Combine(folder, "rows.csv");
        File.WriteAllLines(path, lines);
        return path;

        double Draw() => (2 * random.NextDouble()) - 1;
    }
}
