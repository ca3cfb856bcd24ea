using System.CommandLine;
using Skein.Cli.Data;
using Skein.Cli.Train;
using Skein.Hosting.Observability;
using Skein.Workloads;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated simulate</c>: runs a <see cref="SimulationJob"/>.</summary>
internal static class SimulateCommand
{
    private static readonly Argument<string?> Data = new("DATA")
    {
        Description = "A table or images to split across the clients, or the name of a workload",
        Arity = ArgumentArity.ZeroOrOne,
    };

    private static readonly Option<string?> TestData = NewOption.Text(
        "--test-data", "DATA", "Separate data for the test metrics; required with differential privacy [default: held-out rows]");
    private static readonly Option<double?> ValidationSplit = NewOption.Number<double?>(
        "--validation-split", "F", "Share of DATA to hold out for the test metrics [default: 0.2]");
    private static readonly Option<string[]> Ignore = JobFlags.Get<string[]>("--ignore");
    private static readonly Option<string[]> Types = JobFlags.Get<string[]>("--column");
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
    [
        .. FederatedSyntax.JobOptions.Append(FederatedSyntax.Partition).Union(OwnOptions), Workers, TestData, ValidationSplit,
        .. SchemaSyntax.InferenceOptions, Ignore, Types, .. TableFlags.All,
    ];

    public static Command Create()
    {
        var command = new Command("simulate", "Simulate federated training in one process") { Data };
        foreach (Option option in Options) command.Add(option);
        command.SetAction(Read, static (asked, _) => RunAsync(asked.Job, asked.Telemetry, asked.Json));
        return command;
    }

    private static (SimulationJob Job, TelemetrySettings Telemetry, bool Json) Read(ParseResult parsed)
    {
        string? named = parsed.GetValue(Data) ?? parsed.GetValue(FederatedSyntax.WorkloadName);
        if (parsed.GetValue(Data) is not null && parsed.IsWritten(FederatedSyntax.WorkloadName))
        {
            throw new UsageException($"pass either {named} or {FederatedSyntax.WorkloadName.Name}, not both");
        }

        // A plain word that is neither a workload nor a file is a misspelt workload.
        bool isData = named is not null && Workload.Find(named) is null && (Path.Exists(named) || named.AsSpan().ContainsAny("./\\*?"));
        SimulationJob job = FederatedSyntax.Read(parsed, new SimulationJob
        {
            Workload = isData || named is null ? null : WorkloadChoice.Find(named),
            Data = isData ? named : null,
            TestData = parsed.GetValue(TestData),
            ValidationSplit = parsed.GetValue(ValidationSplit),
            TableOptions = TableFlags.Read(parsed),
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
        job = WithSchema(parsed, job);
        job.Validate();
        job = job with { Specification = FederatedTraining.OfSimulation(parsed, named) };
        return (job, TelemetrySyntax.Read(parsed), parsed.GetValue(CommonOptions.Json));
    }

    /// <summary>Drafts the schema from the data if the command line names none.</summary>
    private static SimulationJob WithSchema(ParseResult parsed, SimulationJob job)
    {
        if (job.Data is null || job.Schema is not null)
        {
            return SchemaSyntax.InferenceOptions.Concat([Ignore, Types]).FirstOrDefault(parsed.IsWritten) is { } useless
                ? throw new UsageException($"{useless.Name} applies only to your own data, and not together with --schema")
                : job;
        }

        if (job.Privacy.Scope is not null)
        {
            throw new UsageException(
                "epsilon would not cover a schema drafted from the private data: pass a public one as --schema (see skein data inspect)");
        }

        string[] ignored =
            [.. parsed.GetValue(Ignore) ?? [], .. ClientSplit.ColumnOf(job.Partition) is { } column ? [column] : (string[])[]];
        return job with { Schema = SchemaSyntax.Infer(parsed, OwnFiles.Find(job.Data, null).Train, ignored, parsed.GetValue(Types) ?? []) };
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
