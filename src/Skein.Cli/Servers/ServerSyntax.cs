using System.CommandLine;
using Skein.Jobs.Settings;

namespace Skein.Cli.Servers;

/// <summary>The options of a job with parameter servers, for <c>launch</c> and <c>parameter-server coordinate</c>.</summary>
internal static class ServerSyntax
{
    /// <summary>The name of the option for the number of servers.</summary>
    public const string ServersName = "--servers";

    private static readonly Option<bool> StepEveryPush = NewOption.Flag(
        "--step-every-push",
        "With ssp or async, step the optimizer on every push instead of once per global batch; this needs a lower learning rate");

    /// <summary>The options that apply only to jobs with servers.</summary>
    public static IReadOnlyList<Option> Own { get; } = [.. JobFlags.Named(ShardServerOptions.Options), StepEveryPush];

    /// <summary>All options that <see cref="Read"/> reads.</summary>
    public static IEnumerable<Option> All => [.. Own, JobFlags.Get("--allow-non-finite")];

    /// <summary>Returns the options as they were written, unchecked.</summary>
    public static ShardServerOptions Read(ParseResult parsed) =>
        ShardServerOptions.Of(JobFlags.Read(parsed)) with { StepsEveryPush = parsed.GetValue(StepEveryPush) };
}
