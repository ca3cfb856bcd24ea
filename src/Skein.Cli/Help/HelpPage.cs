using System.CommandLine;
using System.Globalization;
using Skein.Cli.Tune;

namespace Skein.Cli.Help;

/// <summary>An argument, option or subcommand. <paramref name="Default"/> is null if it has no default to show.</summary>
internal sealed record HelpEntry(string Syntax, string Description, string? Default)
{
    /// <summary>The syntax without aliases and without the value.</summary>
    public string Name => Syntax.Split(" <")[0].Split(", ")[^1];
}

/// <summary>A titled list of entries.</summary>
internal sealed record HelpSection(string Title, IReadOnlyList<HelpEntry> Entries);

/// <summary>The content of a command's help, which <c>--help</c> prints.</summary>
internal sealed record HelpPage(
    string Name, string Description, string Usage, IReadOnlyList<HelpExample> Examples, IReadOnlyList<HelpSection> Sections)
{
    private const string DefaultMark = " [default: ";

    /// <summary>Describes the last command of a path.</summary>
    /// <param name="path">The commands from the root down.</param>
    /// <param name="isComplete">Whether <c>skein tune</c> also lists the options of <c>skein train</c>.</param>
    public static HelpPage Of(IReadOnlyList<Command> path, bool isComplete = false)
    {
        Command command = path[^1];
        string name = string.Join(' ', path.Skip(1).Select(static step => step.Name).Prepend("skein"));
        IEnumerable<Option> inherited = path.SkipLast(1).SelectMany(static step => step.Options).Where(static option => option.Recursive);
        Option[] options = [.. command.Options.Concat(inherited).Where(static option => !option.Hidden)];
        Argument[] arguments = [.. command.Arguments.Where(static argument => !argument.Hidden)];
        Command[] commands = [.. command.Subcommands.Where(static subcommand => !subcommand.Hidden)];
        bool isTrain = TrainHelp.IsFor(command);
        // skein tune has the options of skein train too, and refers to its help for them.
        if (!isTrain && !isComplete && options.Contains(TuneCommand.Space)) options = [.. TuneCommand.Options.Union(inherited)];
        IEnumerable<(string Title, Option[] Options)> groups = isTrain ? TrainHelp.Arrange(options) : [("Options", options)];
        HelpSection[] sections =
        [
            new("Arguments", [.. arguments.Select(Describe)]),
            new("Commands", [.. commands.Select(static subcommand => new HelpEntry(subcommand.Name, subcommand.Description ?? "", null))]),
            .. groups.Select(static group => new HelpSection(group.Title, [.. group.Options.Select(Describe)])),
        ];
        string commandUsage = command.Action is null ? " <command>" : " [<command>]";
        return new HelpPage(
            name,
            command.Description ?? "",
            $"{string.Join(' ', arguments.Select(UsageOf).Prepend(name))}{(commands.Length > 0 ? commandUsage : "")} [options]",
            HelpExample.Find(name),
            [.. sections.Where(static section => section.Entries.Count > 0)]);
    }

    private static string UsageOf(Argument argument)
    {
        string usage = $"<{argument.Name}>{(argument.Arity.MaximumNumberOfValues > 1 ? "..." : "")}";
        return argument.Arity.MinimumNumberOfValues == 0 ? $"[{usage}]" : usage;
    }

    private static HelpEntry Describe(Argument argument) =>
        Describe($"<{argument.Name}>", argument.Description ?? "", argument.HasDefaultValue ? argument.GetDefaultValue() : null);

    private static HelpEntry Describe(Option option)
    {
        IEnumerable<string> names = option.Aliases.Append(option.Name).Where(static name => name[0] == '-');
        string syntax = string.Join(", ", names.OrderBy(static name => name.Length).ThenBy(static name => name, StringComparer.Ordinal));
        bool isFlag = option.ValueType == typeof(bool) || option.Arity.MaximumNumberOfValues == 0;
        return Describe(
            isFlag ? syntax : $"{syntax} <{option.HelpName ?? option.Name.TrimStart('-')}>",
            option.Required ? $"{option.Description} (required)" : option.Description ?? "",
            !isFlag && option.HasDefaultValue ? option.GetDefaultValue() : null);
    }

    // A default that the description states in words takes precedence over the value, which may depend on the machine.
    private static HelpEntry Describe(string syntax, string description, object? value) =>
        description.EndsWith(']') && description.LastIndexOf(DefaultMark, StringComparison.Ordinal) is >= 0 and var mark
            ? new HelpEntry(syntax, description[..mark], description[(mark + DefaultMark.Length)..^1])
            : new HelpEntry(syntax, description, value is null ? null : Convert.ToString(value, CultureInfo.InvariantCulture));
}
