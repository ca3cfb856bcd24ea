using System.CommandLine;
using Skein.Data;

namespace Skein.Cli.Data;

/// <summary>The options of <c>skein train</c> for what detection cannot decide, for the other commands that read a table.</summary>
internal static class TableFlags
{
    private static readonly Option<bool> SkipBadRows = JobFlags.Get<bool>("--skip-bad-rows");

    /// <summary>All but <c>--skip-bad-rows</c>, for a command that must keep every row.</summary>
    public static IReadOnlyList<Option> Layout { get; } = JobFlags.Named(TableOptions.Flags);

    public static IReadOnlyList<Option> All { get; } = [SkipBadRows, .. Layout];

    /// <exception cref="UsageException">An option has an invalid value.</exception>
    public static TableOptions Read(ParseResult parsed)
    {
        try
        {
            TableOptions options = TableOptions.Parse(name => parsed.GetValue(JobFlags.Get<string?>(name)));
            return options with { SkipBadRows = parsed.GetValue(SkipBadRows) };
        }
        catch (FormatException error)
        {
            throw new UsageException(error.Message);
        }
    }
}
