using System.CommandLine;

namespace Skein.Cli;

/// <summary>Declares a command with its arguments, options and subcommands, and an action that returns the exit code.</summary>
internal static class NewCommand
{
    public static Command Of(string name, string description, Symbol[] symbols, Func<ParseResult, CancellationToken, Task<int>> run)
    {
        var command = new Command(name, description);
        foreach (Argument argument in symbols.OfType<Argument>()) command.Add(argument);
        foreach (Option option in symbols.OfType<Option>()) command.Add(option);
        foreach (Command subcommand in symbols.OfType<Command>()) command.Add(subcommand);
        command.SetAction(run);
        return command;
    }

    public static Command Of(string name, string description, Symbol[] symbols, Func<ParseResult, Task<int>> run) =>
        Of(name, description, symbols, (parsed, _) => run(parsed));

    public static Command Of(string name, string description, Symbol[] symbols, Func<ParseResult, int> run) =>
        Of(name, description, symbols, (parsed, _) => Task.FromResult(run(parsed)));

    /// <summary>Declares a command for which format and range errors in <paramref name="read"/> count as bad usage.</summary>
    public static Command Of<T>(
        string name, string description, Symbol[] symbols, Func<ParseResult, T> read, Func<T, CancellationToken, Task<int>> run) =>
        Of(name, description, symbols, (parsed, cancellationToken) => run(Usage.Of(() => read(parsed)), cancellationToken));
}
