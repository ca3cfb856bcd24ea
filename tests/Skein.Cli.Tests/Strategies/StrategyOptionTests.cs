using System.CommandLine;
using System.Text.RegularExpressions;
using Skein.Cli.Train;
using Skein.Jobs.Resolving;
using Skein.Jobs.Specification;
using Skein.Jobs.Strategies;

namespace Skein.Cli.Tests;

/// <summary>Each option goes with the strategies whose help shows it, and no other.</summary>
public sealed partial class StrategyOptionTests
{
    // With these an option asks for something.
    private static readonly Dictionary<string, string> Values =
        new() { ["--compression"] = "int8", ["--precision"] = "bf16", ["--elastic"] = "1:2" };

    // Where they have nothing to change they change nothing, or need another option first.
    private static readonly string[] Accepted =
        ["--transport", "--algorithm", "--bucket-mib", "--compression-warmup", "--compression-clip"];

    public static TheoryData<string> Strategies => [.. StrategyTable.All.Select(static strategy => strategy.Name)];

    [Theory]
    [MemberData(nameof(Strategies))]
    public void Help_of_a_strategy_shows_its_options_and_those_of_any_training(string strategy)
    {
        string[] all = Shown("train", "--help-all"), shown = Shown("train", "--strategy", strategy, "--help");
        IEnumerable<Option> strange = OptionsOfOthers(strategy);
        Assert.Equal(all.Except(strange.Select(static option => option.Name)).Order(), shown.Order());
        Assert.Contains("--epochs", shown);
        Assert.Contains("--json", shown);
    }

    [Theory]
    [MemberData(nameof(Strategies))]
    [Trait("Tier", "Full")]
    public void An_option_that_help_of_a_strategy_does_not_show_is_refused_with_it(string strategy)
    {
        IEnumerable<Option> strange = OptionsOfOthers(strategy);
        foreach (Option option in strange.Where(static option => !Accepted.Contains(option.Name)))
        {
            string[] value = option is Option<bool> ? [] : [Values.GetValueOrDefault(option.Name, "3")];
            ParseResult parsed = InProcess.Root.Parse(["train", "--strategy", strategy, option.Name, .. value]);
            string message = Assert.Throws<UsageException>(() => Resolve(parsed, 1)).Message;
            Assert.Matches($"^{option.Name} .*(needs|--strategy)", message);
        }
    }

    [Theory]
    [InlineData("--compression", "none")]
    [InlineData("--precision", "fp32")]
    [InlineData("--restarts", "0")]
    [InlineData("--transport", "tcp")]
    [InlineData("--algorithm", "ring")]
    [InlineData("--bucket-mib", "1")]
    public void An_option_that_asks_for_nothing_goes_with_one_process(string option, string value) =>
        Assert.Equal("single", Resolve(InProcess.Root.Parse(["train", option, value]), worldSize: 1).Strategy.Name);

    [Theory]
    [InlineData("--optimizer adam", 0.001)]
    [InlineData("--optimizer sgd", 0.05)]
    [InlineData("--optimizer adam --learning-rate 0.02", 0.02)]
    [InlineData("--seed 1", 0.05)]
    public void The_workloads_learning_rate_is_for_its_own_kind_of_optimizer(string options, double expected)
    {
        ParseResult parsed = InProcess.Root.Parse(["train", "digits", .. options.Split(' ')]);
        Assert.Equal(expected, Planned.Resolve(TrainSyntax.Read(parsed), workers: 1).Plan.LearningRate);
    }

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    public void A_model_that_no_ranks_can_divide_is_refused_for_one_too(int workers)
    {
        ParseResult parsed = InProcess.Root.Parse(["train", "lecture-ratings", "--strategy", "tensor"]);
        Assert.Equal(
            "--strategy tensor cannot train mf, because the model has no plan for tensor parallelism: use --strategy ddp",
            Assert.Throws<UsageException>(() => Resolve(parsed, workers)).Message);
    }

    [Theory]
    [InlineData("train")]
    [InlineData("train", "--strategy", "parameter-server")]
    [InlineData("launch")]
    [InlineData("plan")]
    [InlineData("bench")]
    [InlineData("doctor")]
    [InlineData("generate")]
    [InlineData("parameter-server", "serve")]
    [InlineData("parameter-server", "coordinate")]
    [InlineData("parameter-server", "placement")]
    public void Help_tells_a_default_once(params string[] command) =>
        Assert.All(Help([.. command, "--help"]).Split('\n'), static line => Assert.InRange(Default().Count(line), 0, 1));

    private static ValidatedJob Resolve(ParseResult parsed, int worldSize) => JobResolver.Validate(TrainSyntax.Read(parsed), worldSize);

    private static IEnumerable<Option> OptionsOfOthers(string strategy) =>
        JobFlags.Named(JobOption.Flags.Where(option => !option.AppliesTo(strategy)).Select(static option => option.Name));

    private static string[] Shown(params string[] arguments) =>
        [.. Help(arguments).Split('\n').SelectMany(static line => Option().Matches(line)).Select(static match => match.Value)];

    private static string Help(params string[] arguments)
    {
        using var output = new StringWriter();
        Assert.Equal(0, InProcess.Root.Parse(arguments).Invoke(new InvocationConfiguration { Output = output }));
        return output.ToString();
    }

    [GeneratedRegex(@"\[default: ")]
    private static partial Regex Default();

    [GeneratedRegex(@"(?<=^  )--[a-z0-9-]+")]
    private static partial Regex Option();
}
