using System.CommandLine;
using Skein.Cli.Train;
using Skein.Hosting.Observability;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated simulate</c>: runs a <see cref="SimulationJob"/>.</summary>
internal static class SimulateCommand
{
    private static readonly Option<double> Dropout = NewOption.WithDefault(
        "--dropout", "P", "Probability that a sampled client drops out without sending an update", 0.0);
    private static readonly Option<int> Workers = NewOption.WithDefault(
        "--workers", "N",
        "Number of clients trained in parallel; does not affect the result [default: the number of CPUs]", Environment.ProcessorCount);
    private static readonly Option<bool> Compare = NewOption.Flag(
        "--compare", "Also train local-only and centralized baselines, and compare the accuracy for each client");
    private static readonly Option<string> Selection = NewOption.WithDefault(
        "--selection", "RULE",
        "Client sampling: uniform, capability (favours faster clients) or importance (favours clients with more samples)", "uniform");
    private static readonly Option<double> Speeds = NewOption.WithDefault(
        "--speeds", "TIMES", "Ratio of the slowest client's simulated training time to the fastest client's", 1.0);
    private static readonly Option<double> Availability = NewOption.WithDefault(
        "--availability", "P", "Probability that the least available client is reachable in a round; other clients range from P to 1", 1.0);
    private static readonly Option<double> LocalWork = NewOption.WithDefault(
        "--local-work", "SHARE",
        "Fraction of its local steps that the least active client completes; other clients range from SHARE to 1", 1.0);

    /// <summary>The options that <c>skein train</c> does not have itself.</summary>
    public static IReadOnlyList<Option> OwnOptions { get; } =
        [FederatedSyntax.Clients, .. FederatedSyntax.RoundOptions, Dropout, Selection, Speeds, Availability, LocalWork, Compare];

    public static IReadOnlyList<Option> Options { get; } =
        [.. FederatedSyntax.JobOptions.Append(FederatedSyntax.Partition).Union(OwnOptions), Workers];

    public static Command Create()
    {
        var command = new Command("simulate", "Simulate federated training in one process");
        foreach (Option option in Options) command.Add(option);
        command.SetAction(Read, static (asked, _) => RunAsync(asked.Job, asked.Telemetry, asked.Json));
        return command;
    }

    private static (SimulationJob Job, TelemetrySettings Telemetry, bool Json) Read(ParseResult parsed)
    {
        SimulationJob job = FederatedSyntax.Read(parsed, new SimulationJob
        {
            Clients = parsed.GetValue(FederatedSyntax.Clients),
            Partition = parsed.GetRequiredValue(FederatedSyntax.Partition),
            Dropout = parsed.GetValue(Dropout),
            Selection = parsed.GetRequiredValue(Selection),
            Speeds = parsed.GetValue(Speeds),
            Availability = parsed.GetValue(Availability),
            LocalWork = parsed.GetValue(LocalWork),
            Compare = parsed.GetValue(Compare),
            Workers = parsed.GetValue(Workers),
            Verbose = parsed.GetValue(CommonOptions.Verbose),
        });
        job.Validate();
        job = job with { Specification = FederatedTraining.OfSimulation(parsed) };
        return (job, TelemetrySyntax.Read(parsed), parsed.GetValue(CommonOptions.Json));
    }

    private static async Task<int> RunAsync(SimulationJob job, TelemetrySettings telemetry, bool json)
    {
        using var interruption = new Interruption();
        using TelemetryExport? export = telemetry.Start();
        FederatedResult result = await job.RunAsync(interruption.Token);
        Console.WriteLine(json ? result.Json : result.Text);
        return 0;
    }
}
