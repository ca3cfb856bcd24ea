using System.CommandLine;
using Skein.Data;
using Skein.Jobs.Settings;

namespace Skein.Cli.Data;

/// <summary>The options of <c>skein train</c> for what detection cannot decide, for the other commands that read a table.</summary>
internal static class TableFlags
{
    public static IReadOnlyList<Option> All { get; } = [JobFlags.Get("--skip-bad-rows"), .. JobFlags.Named(TableOptions.Flags)];

    /// <exception cref="UsageException">An option has an invalid value.</exception>
    public static TableOptions Read(ParseResult parsed) => DataChoice.ReadingOptions(JobFlags.Read(parsed));
}
