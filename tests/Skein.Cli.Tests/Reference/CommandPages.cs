using System.CommandLine;
using System.Text.RegularExpressions;
using Skein.Cli.Help;
using Skein.Workloads.Trained;

namespace Skein.Cli.Tests;

/// <summary>Writes the reference of the commands from the same <see cref="HelpPage"/>s that <c>--help-all</c> prints.</summary>
internal sealed partial class CommandPages(RootCommand root)
{
    private const string Source = "the help texts in `src/Skein.Cli` and `src/Skein.Jobs/Specification`";
    private const string CommonTitle = "Options of every command";

    // The word after an option is its value, unless the sentence continues with one of these.
    private const string Continuations = "and|applies|combines|continues|for|implies|in|instead|is|may|names|of|or|to|with";

    private const string Introduction = """
        Each command has a page with its usage, examples and options. Most options belong to [`skein train`](commands/train.md).
        The same text is available in the terminal:

        | Command line | Shows |
        | --- | --- |
        | `skein --help` | The list of commands |
        | `skein predict --help` | The options of one command. Every command and subcommand takes `--help` |
        | `skein train --help` | Only the main options of training, on one screen |
        | `skein train --task forecast --help` | The options that apply to one task |
        | `skein train --strategy sharded --help` | The options that apply to one distribution strategy |
        | `skein train --help-all` | Every option of training, grouped by topic |

        Write numbers with a decimal point and without thousands separators, in every locale. See also the [exit codes](errors.md),
        the [JSON results](json.md) and the [environment variables](environment.md).
        """;

    private const string TrainingIntroduction = """
        The defaults of a network's optimizer, learning rate, batch size and epochs come from its [recipe](../recipes.md).
        Every option except `--config`, `--workloads` and those under [Output](#output) can also be a key in the file of `--config`, as in
        `learning_rate: 0.001`.
        """;

    private readonly HelpPage overview = CommandGroups.Arrange(HelpPage.Of([root]));
    private readonly HelpPage training = HelpPage.Of([root, root.Subcommands.Single(TrainHelp.IsFor)]);

    private IEnumerable<HelpSection> Groups => overview.Sections.SkipLast(1);

    /// <summary>The root's options that its subcommands inherit.</summary>
    private IEnumerable<HelpEntry> CommonEntries => overview.Sections[^1].Entries.Intersect(training.Sections.SelectMany(ListEntries));

    /// <summary>Returns the text of each file, by its path in the reference.</summary>
    public Dictionary<string, string> WriteAll()
    {
        Dictionary<string, string> files = new() { ["commands.md"] = WriteIndex(), ["commands/toc.yml"] = WriteContents() };
        foreach (Command command in Groups.SelectMany(ListCommands)) files[$"commands/{command.Name}.md"] = WriteCommand(command);
        return files;
    }

    private string WriteIndex()
    {
        var page = new MarkdownPage("Commands and options", Source);
        page.Add(Introduction);
        foreach (HelpSection group in Groups)
        {
            page.AddHeading(2, group.Title);
            page.AddTable(["Command", "Purpose"], ListCommands(group).SelectMany(ListIndexRows));
        }

        page.AddHeading(2, CommonTitle);
        page.Add("Every command accepts these options, although only some commands use a seed or a run directory.");
        AddOptions(page, CommonEntries);
        return page.ToString();
    }

    private string WriteContents()
    {
        IEnumerable<string> entries = Groups.SelectMany(ListCommands).Select(static command => $"- href: {command.Name}.md\n");
        return $"# This file is generated from the commands. To renew it, run {MarkdownPage.UpdateCommand}\n{string.Concat(entries)}";
    }

    private string WriteCommand(Command command)
    {
        var page = new MarkdownPage($"skein {command.Name}", Source);
        AddCommand(page, [root, command], level: 2);
        foreach (Command subcommand in ListVisible(command))
        {
            page.AddHeading(2, $"skein {command.Name} {subcommand.Name}");
            AddCommand(page, [root, command, subcommand], level: 3);
        }

        if (TrainHelp.IsFor(command)) return page.ToString();
        page.AddHeading(2, "Further options");
        string names = MarkdownPage.FormatCode(CommonEntries.Select(static entry => entry.Name));
        page.Add($"The [options of every command](../commands.md#{MarkdownPage.NameAnchor(CommonTitle)}) also apply:\n{names}.");
        return page.ToString();
    }

    private void AddCommand(MarkdownPage page, Command[] path, int level)
    {
        HelpPage help = HelpPage.Of(path);
        bool isTraining = TrainHelp.IsFor(path[^1]);
        page.Add($"{FormatText(help.Description)}.");
        page.Add($"```text\n{help.Usage}\n```");
        if (isTraining) page.Add(TrainingIntroduction);

        // The examples of a command with subcommands are those of its subcommands.
        bool hasOwnExamples = path[^1].Action is not null;
        if (hasOwnExamples) AddExamples(page, isTraining ? ListTrainingExamples() : help.Examples, level);
        foreach (HelpSection section in help.Sections)
        {
            if (section.Title == "Arguments") AddArguments(page, section, level);
            else if (section.Title == "Commands") AddSubcommands(page, help.Name, section, level);
            else if (isTraining) AddOptionGroup(page, section.Title, section.Entries, level);
            else AddOwnOptions(page, section, level);
        }
    }

    /// <summary>Adds a command's options, with a link in place of each group that it shares completely with <c>skein train</c>.</summary>
    private void AddOwnOptions(MarkdownPage page, HelpSection options, int level)
    {
        HelpEntry[] entries = [.. options.Entries.Except(CommonEntries)];
        HelpSection[] shared = [.. training.Sections.Skip(1).Where(group => group.Entries.All(entries.Contains))];
        HelpEntry[] own = [.. entries.Except(shared.SelectMany(ListEntries))];
        if (own.Length > 0) AddOptionGroup(page, options.Title, own, level);
        if (shared.Length == 0) return;

        page.Add("The command also takes these groups of options, which are described with `skein train`:");
        page.AddTable(
            ["Group", "Options"],
            from topic in shared
            let link = $"[{topic.Title}](train.md#{MarkdownPage.NameAnchor(topic.Title)})"
            select (string[])[link, MarkdownPage.FormatCode(topic.Entries.Select(static entry => entry.Name))]);
    }

    private IEnumerable<HelpExample> ListTrainingExamples()
    {
        IEnumerable<string> tasks = TaskRegistry.Goals.Order(StringComparer.Ordinal);
        return training.Examples.Union(tasks.SelectMany(static task => HelpExample.Find($"--task {task}")));
    }

    private IEnumerable<Command> ListCommands(HelpSection group) =>
        group.Entries.Select(entry => root.Subcommands.Single(command => command.Name == entry.Name));

    private static IEnumerable<Command> ListVisible(Command command) => command.Subcommands.Where(static subcommand => !subcommand.Hidden);

    private static IEnumerable<HelpEntry> ListEntries(HelpSection section) => section.Entries;

    private static IEnumerable<string[]> ListIndexRows(Command command)
    {
        string file = $"commands/{command.Name}.md";
        yield return [$"[`skein {command.Name}`]({file})", FormatText(command.Description)];
        foreach (Command subcommand in ListVisible(command))
        {
            yield return [LinkToSection($"skein {command.Name} {subcommand.Name}", file), FormatText(subcommand.Description)];
        }
    }

    private static void AddExamples(MarkdownPage page, IEnumerable<HelpExample> examples, int level)
    {
        string script = string.Join("\n\n", examples.Select(static example => $"# {example.Purpose}\n{example.Command}"));
        page.AddHeading(level, "Examples");
        page.Add($"<!-- example: from the command's help -->\n```sh\n{script}\n```");
    }

    private static void AddArguments(MarkdownPage page, HelpSection arguments, int level)
    {
        page.AddHeading(level, arguments.Title);
        page.AddTable(
            ["Argument", "Description", "Default"],
            from entry in arguments.Entries
            select (string[])[$"`{entry.Syntax.Trim('<', '>')}`", FormatText(entry.Description), FormatText(entry.Default)]);
    }

    private static void AddSubcommands(MarkdownPage page, string parent, HelpSection commands, int level)
    {
        page.AddHeading(level, "Subcommands");
        page.AddTable(
            ["Subcommand", "Purpose"],
            from entry in commands.Entries
            select (string[])[LinkToSection($"{parent} {entry.Name}", file: ""), FormatText(entry.Description)]);
    }

    private static void AddOptionGroup(MarkdownPage page, string title, IEnumerable<HelpEntry> options, int level)
    {
        page.AddHeading(level, title);
        AddOptions(page, options);
    }

    private static void AddOptions(MarkdownPage page, IEnumerable<HelpEntry> options) =>
        page.AddTable(["Option", "Value", "Description", "Default"], options.Select(ListCells));

    private static string[] ListCells(HelpEntry option)
    {
        string[] syntax = option.Syntax.Split(" <");
        string names = MarkdownPage.FormatCode(syntax[0].Split(", "));
        // GitHub and DocFX disagree on a bar inside code, so each alternative is code of its own.
        string[] values = syntax is [_, var value] ? value.TrimEnd('>').Split('|') : [];
        string alternatives = string.Join(" or ", values.Select(static word => $"`{word}`"));
        return [names, alternatives, FormatText(option.Description), FormatText(option.Default)];
    }

    private static string LinkToSection(string command, string file) => $"[`{command}`]({file}#{MarkdownPage.NameAnchor(command)})";

    /// <summary>Converts a help text to Markdown, in which options, URLs and names with underscores are code.</summary>
    private static string FormatText(string? text)
    {
        // Splitting keeps the matches, at the odd indices.
        string[] parts = Code().Split(text ?? "");
        return string.Concat(parts.Select(static (part, index) => index % 2 == 1 ? $"`{part}`" : MarkdownPage.Escape(part)));
    }

    [GeneratedRegex($@"((?<![\w)-])--?[a-z][\w=-]*(?: (?!(?:{Continuations})\b)\w[\w=-]*)?|\b\w+://[\w:/]*|\b\w+_[\w=]+|\S*<\w+>)")]
    private static partial Regex Code();
}
