using System.CommandLine;
using Skein.Cli.Help;

namespace Skein.Cli.Tests;

/// <summary>Help describes everything that can be typed.</summary>
public sealed class HelpTests
{
    [Fact]
    public void Every_command_argument_and_option_has_a_description() => Assert.Empty(
        from page in ListPages([InProcess.Root])
        from section in page.Sections
        from entry in section.Entries
        where entry.Description.Length == 0
        select $"{page.Name} {entry.Syntax}");

    [Fact]
    public void Every_command_has_an_example_of_itself_that_parses() => Assert.All(ListPages([InProcess.Root]), static page =>
    {
        Assert.NotEmpty(page.Examples);
        Assert.All(page.Examples, example => Assert.StartsWith(page.Name, example.Command, StringComparison.Ordinal));
        Assert.All(page.Examples, static example => Assert.Empty(InProcess.Root.Parse(example.Command["skein ".Length..]).Errors));
    });

    [Fact]
    public void No_example_takes_a_port_of_AirPlay() => Assert.All(
        ListPages([InProcess.Root]).SelectMany(static page => page.Examples),
        static example => Assert.DoesNotMatch(@"(port |:)[57]000\b", example.Command));

    [Theory]
    [InlineData("classification", "--target")]
    [InlineData("regression", "--target")]
    [InlineData("anomaly", "--false-alarm-rate")]
    [InlineData("forecast", "--horizon")]
    [InlineData("recommend", "--user-column")]
    [InlineData("detection", "--test-data")]
    [InlineData("segmentation", "--test-data")]
    [InlineData("language-model", "--model-size")]
    public void A_tasks_help_has_its_own_example_and_main_options_and_none_that_the_default_strategy_refuses(string task, string main)
    {
        ParseResult parsed = InProcess.Root.Parse($"train --task {task} --help");
        HelpPage page = TrainHelp.Narrow(HelpPage.Of([InProcess.Root, parsed.CommandResult.Command]), parsed);

        ParseResult example = InProcess.Root.Parse(Assert.Single(page.Examples).Command["skein ".Length..]);
        Assert.Empty(example.Errors);
        Assert.Equal(task, example.GetValue(JobFlags.Get<string?>("--task")));
        Assert.Contains(page.Sections[1].Entries, entry => entry.Name == main);
        Assert.InRange(page.Sections.Sum(static section => section.Entries.Count), 1, 75);
        string[] words = string.Join(' ', page.Sections.SelectMany(static section => section.Entries).Select(ListNames)).Split(' ');
        Assert.Contains("--checkpoint-dir", words);
        Assert.Empty(words.Intersect(["--zero", "--servers", "--clients", "--local-steps", "--topology"]));

        static string ListNames(HelpEntry entry) => entry.Name.StartsWith('-') ? entry.Name : entry.Description;
    }

    [Theory]
    [InlineData("")]
    [InlineData("predict")]
    [InlineData("launch")]
    [InlineData("submit slurm")]
    [InlineData("federated server")]
    public async Task Help_all_prints_the_help_of_a_command_whose_help_is_complete(string command)
    {
        string[] words = command.Split(' ', StringSplitOptions.RemoveEmptyEntries);

        Assert.Equal(await InProcess.SucceedsAsync([.. words, "--help"]), await InProcess.SucceedsAsync([.. words, "--help-all"]));
    }

    [Fact]
    public async Task Help_all_of_tune_adds_the_options_of_training()
    {
        Assert.DoesNotContain(await InProcess.SucceedsAsync("tune", "--help"), IsTarget);
        Assert.Contains(await InProcess.SucceedsAsync("tune", "--help-all"), IsTarget);

        static bool IsTarget(string line) => line.StartsWith("  --target ", StringComparison.Ordinal);
    }

    [Fact]
    public void Train_help_fits_one_screen_and_starts_with_a_file_and_its_target()
    {
        ParseResult parsed = InProcess.Root.Parse("train --help");
        HelpPage page = TrainHelp.Narrow(HelpPage.Of([InProcess.Root, parsed.CommandResult.Command]), parsed);

        string[] lines = [.. ShowHelp.Lines(page, 79)];
        Assert.InRange(lines.Length, 1, 45);
        Assert.All(lines, static line => Assert.InRange(line.Length, 0, 79));
        Assert.Equal("skein train customers.csv --target churned", page.Examples[0].Command);
        Assert.All(page.Examples, static example => Assert.Empty(InProcess.Root.Parse(example.Command["skein ".Length..]).Errors));
        Assert.Equal("--target", page.Sections[1].Entries[0].Name);
    }

    [Theory]
    [InlineData("--help", "--target --help-all", "--zero --horizon")]
    [InlineData("--help --task", "--target --help-all", "--zero --horizon")]
    [InlineData("--help-all", "--target --zero --horizon --user-column --clients", "")]
    [InlineData("--task forecast --help", "--target --horizon --trees --workers", "--epochs --user-column --zero --folds")]
    [InlineData("--task recommend --help", "--user-column --factors", "--horizon --trees --lora")]
    [InlineData("--task anomaly --help", "--false-alarm-rate --epochs", "--target --horizon")]
    [InlineData("--task regression --strategy sharded --help", "--target --zero", "--horizon --image-size --servers")]
    public async Task Train_help_shows_the_options_that_apply(string arguments, string shown, string hidden)
    {
        (int code, string[] lines, _) = await InProcess.RunAsync(["train", .. arguments.Split(' ')]);

        Assert.Equal(0, code);
        string[] options = [.. from line in lines where line.StartsWith("  --", StringComparison.Ordinal) select line.Split(' ')[2]];
        Assert.Empty(shown.Split(' ').Except(options));
        Assert.Empty(hidden.Split(' ').Intersect(options));
    }

    [Fact]
    public Task Help_for_an_unknown_task_lists_the_tasks() =>
        InProcess.RefusesAsync("…forcast…forecast…", "train", "--task", "forcast", "--help");

    [Fact]
    public void Every_command_is_in_one_group()
    {
        HelpPage whole = HelpPage.Of([InProcess.Root]);
        HelpSection[] groups = [.. CommandGroups.Arrange(whole).Sections.SkipLast(1)];

        Assert.DoesNotContain(groups, static group => group.Title == "Commands");
        Assert.Equivalent(whole.Sections[0].Entries, groups.SelectMany(static group => group.Entries).ToArray(), strict: true);
    }

    [Fact]
    public void Train_help_shows_every_option_once_even_if_no_group_lists_it()
    {
        // A tree of its own, since this test changes it.
        RootCommand root = SkeinCommand.Create();
        Command train = root.Subcommands.Single(static command => command.Name == "train");
        train.Add(NewOption.WithDefault("--brand-new", "N", "Not in any group", 0.5));

        IReadOnlyList<HelpSection> sections = HelpPage.Of([root, train]).Sections;

        IEnumerable<string> shown = sections.Skip(1).SelectMany(static section => section.Entries)
            .Select(static entry => entry.Syntax.Split(' ').Last(static word => word[0] == '-'));
        IEnumerable<Option> all = train.Options.Concat(root.Options.Where(static option => option.Recursive));
        Assert.Equal(all.Where(static option => !option.Hidden).Select(static option => option.Name).Order(), shown.Order());
        Assert.Equal(TrainHelp.Ungrouped, sections[^1].Title);
        Assert.Contains(new HelpEntry("--brand-new <N>", "Not in any group", "0.5"), sections[^1].Entries);
    }

    [Fact]
    public void Descriptions_wrap_at_the_terminal_width_in_their_own_column()
    {
        var entry = new HelpEntry("--size <N>", "one two three four five six seven eight nine", "10");
        var page = new HelpPage("skein", "Summary", "skein [options]", [], [new HelpSection("Options", [entry])]);

        Assert.Equal(
            ["  --size <N>  one two three four five six", "              seven eight nine [default: 10]"],
            ShowHelp.Lines(page, 44).TakeLast(2));
    }

    /// <summary>Returns the help page of a command and of every visible command below it, depth first.</summary>
    private static IEnumerable<HelpPage> ListPages(Command[] path) =>
        path[^1].Subcommands.Where(static command => !command.Hidden).SelectMany(command => ListPages([.. path, command]))
            .Prepend(HelpPage.Of(path));
}
