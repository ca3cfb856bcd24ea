using System.CommandLine;
using Skein.Hosting;
using Skein.Hosting.Observability;

namespace Skein.Cli.Launch;

/// <summary>The options of commands that start ranks, by which these are watched for hangs.</summary>
internal static class HangSyntax
{
    public static readonly Option<double?> After = NewOption.Number<double?>(
        "--hang-after", "SECONDS",
        "Treat the job as hung when no rank makes progress for this long, and print where each rank is stuck [default: never]");

    private const double LongestSeconds = 1e6;
    private const string End = "end";
    private const string GoOn = "go-on";

    private static readonly Option<string> Then = NewOption.WithDefault(
        "--on-hang", "WHAT", "Action after a hang is reported: end (stop the job) or go-on (keep waiting)", End);

    public static IReadOnlyList<Option> All { get; } = [After, Then];

    /// <summary>Returns what was asked for; null for nothing.</summary>
    /// <exception cref="UsageException">Something is out of range, or unknown.</exception>
    public static HangOptions? Read(ParseResult parsed)
    {
        if (parsed.GetValue(After) is not { } seconds)
        {
            return parsed.IsWritten(Then) ? throw new UsageException($"{Then.Name} needs {After.Name} SECONDS") : null;
        }

        string then = Usage.OneOf(Then.Name, parsed.GetValue(Then)!, [End, GoOn]);
        return new HangOptions(TimeSpan.FromSeconds(Usage.Within(After.Name, seconds, 1, LongestSeconds)), then == End, Tell);
    }

    private static void Tell(HangReport report)
    {
        CommandLine.Report($"no rank has made progress for {report.Silence.TotalSeconds:0} s");
        foreach (Finding finding in report.Findings) Console.Error.WriteLine($"  {finding.Cause}: {finding.Evidence}");
        foreach (HungRank rank in report.Ranks)
        {
            Console.Error.WriteLine($"  rank {rank.Rank} is in{(rank.StacksFile is null ? "" : $" (all threads: {rank.StacksFile})")}");
            foreach (string frame in rank.At) Console.Error.WriteLine($"    {frame}");
        }
    }
}
