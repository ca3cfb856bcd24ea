using System.CommandLine;
using Skein.Collectives;

namespace Skein.Cli;

/// <summary>Says that the command was given something that it cannot work with: exit code 2.</summary>
internal sealed class UsageException(string message) : Exception(message);

/// <summary>Checks what was typed; what does not pass ends in a <see cref="UsageException"/>.</summary>
internal static class Usage
{
    /// <summary>Reads what was typed, and takes whatever the libraries say against it for bad usage.</summary>
    /// <exception cref="UsageException"><paramref name="read"/> could not be parsed or is out of range.</exception>
    public static T Of<T>(Func<T> read)
    {
        try
        {
            return read();
        }
        catch (Exception error) when (error is FormatException or ArgumentException or OverflowException)
        {
            throw new UsageException(CommandLine.Describe(error));
        }
    }

    /// <summary>Lets a command read its options, where <see cref="Of"/> watches, and then do its work.</summary>
    public static void SetAction<T>(this Command command, Func<ParseResult, T> read, Func<T, CancellationToken, Task<int>> run) =>
        command.SetAction((parsed, cancellationToken) => run(Of(() => read(parsed)), cancellationToken));

    /// <summary>Returns whether the option stands on the command line, rather than its default.</summary>
    public static bool IsWritten(this ParseResult parsed, Option option) => parsed.GetResult(option) is { Implicit: false };

    /// <exception cref="UsageException"><paramref name="value"/> is none of those.</exception>
    public static string OneOf(string what, string value, IEnumerable<string> known) =>
        known.Contains(value) ? value : throw new UsageException($"unknown {what} '{value}'; choose one of: {string.Join(", ", known)}");

    /// <summary>Returns the value of an option that counts something.</summary>
    /// <exception cref="UsageException">It is below <paramref name="minimum"/>.</exception>
    public static int AtLeast(ParseResult parsed, Option<int> option, int minimum) =>
        (int)AtLeast(option.Name, parsed.GetValue(option), minimum);

    /// <exception cref="UsageException"><paramref name="value"/> is below <paramref name="minimum"/>.</exception>
    public static long AtLeast(string option, long value, long minimum) =>
        value >= minimum ? value : throw new UsageException($"{option} is {value}: it must be at least {minimum}");

    /// <exception cref="UsageException"><paramref name="value"/> is outside, or 0.</exception>
    public static double Within(string option, double value, double minimum, double maximum)
    {
        if (value > 0 && value >= minimum && value <= maximum) return value;
        string range = minimum > 0 ? $"between {minimum} and {maximum}" : $"greater than 0 and at most {maximum}";
        throw new UsageException($"{option} is {value}: it must be {range}");
    }

    /// <summary>Checks how many processes were asked for where others have started them, as srun and mpirun do.</summary>
    /// <exception cref="UsageException">The job has another number.</exception>
    public static void CheckWorld(string option, int asked, ProcessGroupOptions place)
    {
        if (asked == place.WorldSize) return;
        throw new UsageException(
            $"{option} is {asked}, but this process was started as rank {place.Rank} of {place.WorldSize}: remove {option}, or start "
            + $"{asked} ranks");
    }
}
