using System.CommandLine;
using Skein.Cli.Train;
using Skein.Jobs.Settings;
using Skein.Jobs.Specification;
using Skein.Jobs.Strategies;
using Skein.Workloads.Trained;

namespace Skein.Cli.Help;

/// <summary>Arranges the help of <c>skein train</c>: one screen, the options of a task or strategy, or all by topic.</summary>
internal static class TrainHelp
{
    /// <summary>The title of the options that belong to no group.</summary>
    public const string Ungrouped = "Other options";

    // With these, the first screen fits 45 lines of 80 columns.
    private static readonly string[] FirstOptions =
        ["--target", "--task", "--model", "--ignore", "--test-data", "--group-column", "--time-column", "--workers", "--run-dir", "--json"];

    private static readonly HelpGroup[] Operations =
    [
        HelpGroup.TableFormat, HelpGroup.Tuning, HelpGroup.JobFiles, HelpGroup.Checkpoints, HelpGroup.Communication, HelpGroup.Elastic,
        HelpGroup.Monitoring, HelpGroup.Faults, HelpGroup.Output,
    ];

    private static readonly HelpSection MoreHelp = new("More options",
    [
        new("--task <TASK> --help", "Those of a task, such as forecast", null),
        new("--strategy <S> --help", "Those of a distribution strategy, such as sharded", null),
        new("--help-all", "All of them, by topic", null),
    ]);

    public static Option<bool> All { get; } =
        new("--help-all") { Description = "Show every option", Arity = ArgumentArity.Zero, Action = new ShowHelp() };

    public static bool IsFor(Command command) => command.Name == "train" && command.Options.Contains(TrainSyntax.Strategy);

    /// <summary>Narrows the page of all options to those that a command line asks for.</summary>
    /// <exception cref="UsageException">The task or the strategy is unknown.</exception>
    public static HelpPage Narrow(HelpPage whole, ParseResult parsed)
    {
        if (parsed.IsWritten(All)) return whole;
        string? task = ReadValue(parsed, "--task");
        string? strategy = ReadValue(parsed, "--strategy");
        if (task is null && strategy is null)
        {
            return whole with { Sections = [whole.Sections[0], SelectMain(whole, FirstOptions), MoreHelp] };
        }

        // A job without --strategy is refused the options of all but the default ones.
        string[] strategies = strategy is null ? [SingleTraining.Kind.Name, DataParallelTraining.Ddp] : [strategy];
        HelpPage page = Filter(whole, Applies) with
        {
            Description = "Options for" + (task is null ? "" : $" --task {task}") + (strategy is null ? "" : $" --strategy {strategy}"),
        };
        if (task is null) return page;
        page = PutMainFirst(page, task) with { Examples = HelpExample.Find($"--task {task}") };
        return strategy is null ? AbridgeOperations(page) : page;

        bool Applies(HelpEntry entry)
        {
            if (JobOption.Find(entry.Name) is not { } option) return true;
            return strategies.Any(option.AppliesTo) && (task is null || DataChoice.Accepts(task, option));
        }
    }

    /// <summary>Sorts options into their groups.</summary>
    public static IEnumerable<(string Title, Option[] Options)> Arrange(Option[] options) =>
        from option in JobOption.Flags.Select(static known => JobFlags.Get(known.Name)).Intersect(options).Union(options)
        orderby option.Name == "--help"
        group option by GroupOf(option) into section
        orderby section.Key is null, section.Key
        select (section.Key is { } known ? SectionAttribute.Of(known).Title : Ungrouped, section.ToArray());

    private static HelpPage Filter(HelpPage page, Func<HelpEntry, bool> keeps)
    {
        IEnumerable<HelpSection> sections = page.Sections.Select(section => section with { Entries = [.. section.Entries.Where(keeps)] });
        return page with { Sections = [.. sections.Where(static section => section.Entries.Count > 0)] };
    }

    private static HelpSection SelectMain(HelpPage page, IEnumerable<string> names)
    {
        ILookup<string, HelpEntry> entries = page.Sections.SelectMany(static section => section.Entries).ToLookup(static one => one.Name);
        return new("Main options", [.. names.SelectMany(name => entries[name])]);
    }

    /// <summary>Starts a task's page with the options of the first screen, and with those that no other task has.</summary>
    private static HelpPage PutMainFirst(HelpPage page, string task)
    {
        IEnumerable<string> exclusive =
            from option in JobOption.Flags
            where TaskRegistry.Goals.All(other => other == task || !DataChoice.Accepts(other, option))
            select option.Name;
        HelpSection main = SelectMain(page, FirstOptions.Union(exclusive));
        IReadOnlyList<HelpSection> others = Filter(page, entry => !main.Entries.Contains(entry)).Sections;
        return page with { Sections = [others[0], main, .. others.Skip(1)] };
    }

    /// <summary>Lists only the names of the options that say how a job runs, rather than what it learns.</summary>
    private static HelpPage AbridgeOperations(HelpPage page)
    {
        string[] titles = [.. Operations.Select(static group => SectionAttribute.Of(group).Title)];
        ILookup<bool, HelpSection> isAbridged = page.Sections.ToLookup(section => titles.Contains(section.Title));
        IEnumerable<HelpEntry> lists =
            from section in isAbridged[true]
            select new HelpEntry(section.Title, string.Join(' ', section.Entries.Select(static entry => entry.Name)), null);
        return page with { Sections = [.. isAbridged[false], new("Also accepted, and described by --help-all", [.. lists]), MoreHelp] };
    }

    // GetValue would throw for an option that lacks its value.
    private static string? ReadValue(ParseResult parsed, string option) =>
        parsed.GetResult(JobFlags.Get(option)) is { Tokens: [.., var last] } ? last.Value : null;

    private static HelpGroup? GroupOf(Option option) => option.Name switch
    {
        "--config" or "--workloads" => HelpGroup.JobFiles,
        "--json" or "--verbose" or "--help" or "--help-all" => HelpGroup.Output,
        var name => JobOption.Find(name)?.Declared.Group,
    };
}
