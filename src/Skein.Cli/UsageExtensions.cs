using System.CommandLine;
using System.CommandLine.Parsing;
using System.Net;

namespace Skein.Cli;

/// <summary>Connects <see cref="Usage"/> to the command-line parser.</summary>
internal static class UsageExtensions
{
    /// <summary>Returns the name of the command that follows <c>skein</c>.</summary>
    public static string? TopCommand(this ParseResult parsed) =>
        parsed.RootCommandResult.Children.OfType<CommandResult>().FirstOrDefault()?.Command.Name;

    /// <summary>Returns whether the option is on the command line, rather than left at its default.</summary>
    public static bool IsWritten(this ParseResult parsed, Option option) => parsed.GetResult(option) is { Implicit: false };

    extension(Usage)
    {
        /// <summary>Returns the value of an option that counts something.</summary>
        /// <exception cref="UsageException">It is below <paramref name="minimum"/>.</exception>
        public static int AtLeast(ParseResult parsed, Option<int> option, int minimum) =>
            (int)Usage.AtLeast(option.Name, parsed.GetValue(option), minimum);

        /// <exception cref="UsageException">The value of <c>--listen</c> or of <c>--port</c> is invalid.</exception>
        public static IPEndPoint Endpoint(string address, int port = 0) => new(
            IPAddress.TryParse(address, out IPAddress? ip)
                ? ip
                : throw new UsageException($"--listen is '{address}': give an IP address of this host"),
            port is >= 0 and <= IPEndPoint.MaxPort ? port : throw new UsageException($"--port is {port}: give a number from 0 to 65535"));
    }
}
