using System.CommandLine;
using System.CommandLine.Invocation;
using System.CommandLine.Parsing;

namespace Skein.Cli.Help;

/// <summary>The action of <c>--help</c>. It replaces that of System.CommandLine, which cannot group options or show examples.</summary>
internal sealed class ShowHelp : SynchronousCommandLineAction
{
    /// <summary>The columns that text may fill. A pipe gets whole lines, which suit a search.</summary>
    public static int ScreenWidth => Console.IsOutputRedirected || Console.WindowWidth <= 0 ? int.MaxValue : Console.WindowWidth - 1;

    // Help must work when the rest of the command line is incomplete.
    public override bool ClearsParseErrors => true;

    /// <summary>Whether the page also lists the options that a command shares with <c>skein train</c>.</summary>
    private bool IsComplete { get; init; }

    /// <summary>Creates the <c>--help-all</c> of a command other than <c>skein train</c>.</summary>
    public static Option<bool> CreateHiddenAll() =>
        new(TrainHelp.All.Name) { Hidden = true, Arity = ArgumentArity.Zero, Action = new ShowHelp { IsComplete = true } };

    public override int Invoke(ParseResult parseResult)
    {
        List<Command> path = [];
        for (var step = parseResult.CommandResult; step is not null; step = step.Parent as CommandResult) path.Insert(0, step.Command);
        HelpPage page = HelpPage.Of(path, IsComplete);
        if (path is [RootCommand]) page = CommandGroups.Arrange(page);
        if (TrainHelp.IsFor(path[^1])) page = TrainHelp.Narrow(page, parseResult);
        foreach (string line in Lines(page, ScreenWidth)) parseResult.InvocationConfiguration.Output.WriteLine(line);
        return 0;
    }

    /// <summary>Lays a page out in two columns, and wraps descriptions at <paramref name="width"/> characters.</summary>
    internal static IEnumerable<string> Lines(HelpPage page, int width)
    {
        List<string> lines = [.. TerminalText.Wrap("", page.Description, width), "", "Usage:", $"  {page.Usage}"];
        if (page.Examples.Count > 0) lines.AddRange("", "Examples:");
        foreach (HelpExample example in page.Examples) lines.AddRange($"  # {example.Purpose}", $"  {example.Command}");
        foreach (HelpSection section in page.Sections)
        {
            lines.AddRange("", $"{section.Title}:");
            int column = section.Entries.Max(static entry => entry.Syntax.Length);
            foreach (HelpEntry entry in section.Entries)
            {
                string text = entry.Default is null ? entry.Description : $"{entry.Description} [default: {entry.Default}]";
                lines.AddRange(TerminalText.Wrap($"  {entry.Syntax.PadRight(column)}  ", text, width));
            }
        }

        return lines;
    }
}
