using System.CommandLine;

namespace Skein.Cli.Train;

/// <summary>The options that export metrics, for the commands other than <c>train</c> that have them.</summary>
internal static class TelemetrySyntax
{
    public static IReadOnlyList<Option> All { get; } = JobFlags.Named("--metrics-port", "--otlp");

    public static TelemetrySettings Read(ParseResult parsed) => TelemetrySettings.Of(JobFlags.Read(parsed));
}
