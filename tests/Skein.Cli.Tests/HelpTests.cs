using System.CommandLine;
using Skein.Cli.Help;
using Skein.Cli.Train;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Help describes everything that can be typed, and the command reference matches it.</summary>
public sealed class HelpTests
{
    [Fact]
    public void Command_reference_is_up_to_date()
    {
        string file = Repository.PathOf(CommandReference.Path), generated = CommandReference.Generate();
        if (Environment.GetEnvironmentVariable(CommandReference.UpdateVariable) == "1") File.WriteAllText(file, generated);
        Assert.True(
            File.ReadAllText(file).ReplaceLineEndings("\n") == generated,
            $"{CommandReference.Path} is stale: run this test with {CommandReference.UpdateVariable}=1 to regenerate it");
    }

    [Fact]
    public void Every_command_argument_and_option_has_a_description() => Assert.Empty(
        from page in CommandReference.Pages()
        from section in page.Sections
        from entry in section.Entries
        where entry.Description.Length == 0
        select $"{page.Name} {entry.Syntax}");

    [Fact]
    public async Task Train_help_starts_with_two_valid_examples_and_ten_common_options()
    {
        (int code, string[] lines, _) = await InProcess.RunAsync("train", "--help");

        Assert.Equal(0, code);
        string[] titles = [.. lines.Where(static line => line.EndsWith(':') && line[0] != ' ')];
        Assert.Equal(["Usage:", "Examples:", "Arguments:", "Common options:"], titles[..4]);
        Assert.Equal(10, Section("Common options:").Count());
        string[] examples = [.. Section("Examples:").Where(static line => !line.StartsWith("  #", StringComparison.Ordinal))];
        Assert.Equal(2, examples.Length);
        Assert.All(examples, static line => Assert.Equal(2, TrainSyntax.Read(InProcess.Root.Parse(line.Trim()[6..])).Workers));

        IEnumerable<string> Section(string title) =>
            lines.SkipWhile(line => line != title).Skip(1).TakeWhile(static line => line.Length > 0);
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
}
