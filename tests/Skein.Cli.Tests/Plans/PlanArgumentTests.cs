using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.RegularExpressions;
using Skein.Cli.Tests.Faults;
using Skein.Jobs.Planning;
using static Skein.Cli.Tests.InProcess;

namespace Skein.Cli.Tests;

/// <summary>The options that a run shows repeat its plan, and editing one of them changes only its value.</summary>
public sealed class PlanArgumentTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-arguments-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("--max-steps 3")]
    [InlineData("--max-steps 3 --optimizer adamw --batch-size 20")]
    [InlineData("--strategy federated --clients 2 --rounds 1")]
    [Trait("Platform", "Unix")]
    [Trait("Tier", "Full")]
    public async Task The_shown_options_train_the_same_model_when_pasted(string options)
    {
        string[] train = ["train", "digits", .. options.Split(' '), "--run-dir"];
        (string first, string second) = (Path.Combine(folder, "first"), Path.Combine(folder, "second"));
        string printed = string.Join('\n', await SucceedsAsync([.. train, first]));
        string pasted = Regex.Match(printed, @"as options +((.*\\\n)*.*)").Groups[1].Value;

        string[] lines = await SucceedsAsync([.. train, second, .. await PastedText.SplitAsync(pasted)]);

        Assert.Contains("--learning-rate", pasted, StringComparison.Ordinal);
        Assert.Equal(TrainSummary.Read(first)!.ParameterChecksum, TrainSummary.Read(second)!.ParameterChecksum);
        Assert.DoesNotContain(lines, static line => line.Contains("as options", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData("--learning-rate", "0.001", "learning_rate")]
    [InlineData("--warmup-steps", "9", "warmup_steps")]
    [InlineData("--weight-decay", "0.5", "weight_decay")]
    [InlineData("--batch-size", "96", "batch_size steps")]
    [InlineData("--epochs", "3", "epochs steps")]
    public void Editing_one_option_of_a_default_Muon_plan_changes_only_its_value(string option, string value, string changed)
    {
        var job = new JobSpec { Workload = "fashion-mnist", Model = "cnn" };
        TrainingPlan usual = new JobPlanner(job).TrainingPlan!;

        TrainingPlan edited = new JobPlanner(Add(job, usual.Arguments).With(option, value)).TrainingPlan!;

        Assert.Equal("muon", usual.Optimizer);
        Assert.Equal([.. changed.Split(' '), "sources"], ListDifferences(usual, edited));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Every_strategy_accepts_the_options_of_its_plan_and_keeps_that_plan()
    {
        string[] further =
        [
            "parameter-server --server-optimizer adagrad", "ddp --elastic 2:4 --elastic-batch sqrt", "ddp --compression int8",
            "ddp --lr-schedule cosine --decay-steps 50",
        ];
        string[] commands = [.. StrategyVariant.All.Select(static variant => variant.Command).Distinct(), .. further];
        Assert.All(commands, static command =>
        {
            int workers = StrategyVariant.All.FirstOrDefault(variant => variant.Command == command)?.Workers ?? 3;
            JobSpec job = new JobSpec { Workload = "fashion-mnist", Model = "mlp" }.WithOptions($"--strategy {command}");
            TrainingPlan usual = Planned.Resolve(job, workers).Plan;

            TrainingPlan repeated = Planned.Resolve(Add(job, usual.Arguments), workers).Plan;

            Assert.Empty(repeated.Arguments);
            Assert.Equal(["sources"], ListDifferences(usual, repeated));
        });
    }

    internal static JobSpec Add(JobSpec job, IEnumerable<string> arguments) => job.WithOptions(string.Join(' ', arguments));

    private static IEnumerable<string> ListDifferences(TrainingPlan first, TrainingPlan second)
    {
        JsonObject before = JsonSerializer.SerializeToNode(first, TrainSummary.Json)!.AsObject();
        JsonNode after = JsonSerializer.SerializeToNode(second, TrainSummary.Json)!;
        return from field in before where !JsonNode.DeepEquals(field.Value, after[field.Key]) select field.Key;
    }
}
