using System.CommandLine;

namespace Skein.Cli;

/// <summary>The options that every command understands.</summary>
internal static class CommonOptions
{
    public static Option<bool> Json { get; } = new("--json")
    {
        Description = "Print the result as one JSON object on the last line of stdout; progress goes to stderr",
        Recursive = true,
    };

    public static Option<bool> Verbose { get; } = new("--verbose")
    {
        Description = "Print more detail, including the stack trace of an error",
        Recursive = true,
    };

    public static Option<long> Seed { get; } = new("--seed")
    {
        Description = "Random seed, 0 or greater [default: 0]",
        HelpName = "N",
        Recursive = true,
    };

    public static Option<string?> RunDirectory { get; } = new("--run-dir")
    {
        Description = "Directory for results and logs; train, launch and submit also take a URL [default: runs/<workload>-<time>]",
        HelpName = "DIR",
        Recursive = true,
    };

    /// <summary>All of them.</summary>
    public static IReadOnlyList<Option> All { get; } = [Json, Verbose, Seed, RunDirectory];
}
