using System.CommandLine;

namespace Skein.Cli;

/// <summary>Connects <see cref="Usage"/> to the command-line parser.</summary>
internal static class UsageExtensions
{
    /// <summary>Sets a command's action. Format and range errors in <paramref name="read"/> count as bad usage.</summary>
    public static void SetAction<T>(this Command command, Func<ParseResult, T> read, Func<T, CancellationToken, Task<int>> run) =>
        command.SetAction((parsed, cancellationToken) => run(Usage.Of(() => read(parsed)), cancellationToken));

    /// <summary>Returns whether the option is on the command line, rather than left at its default.</summary>
    public static bool IsWritten(this ParseResult parsed, Option option) => parsed.GetResult(option) is { Implicit: false };

    extension(Usage)
    {
        /// <summary>Returns the value of an option that counts something.</summary>
        /// <exception cref="UsageException">It is below <paramref name="minimum"/>.</exception>
        public static int AtLeast(ParseResult parsed, Option<int> option, int minimum) =>
            (int)Usage.AtLeast(option.Name, parsed.GetValue(option), minimum);
    }
}
