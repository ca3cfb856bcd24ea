using System.CommandLine;
using System.Diagnostics;
using Skein.Cli.LibTorch;
using Skein.Core.Runs;
using Skein.Federated;
using Skein.Hosting.Observability;
using Skein.Training;
using Skein.Training.Compression;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated simulate</c>: trains a workload on virtual clients in this process.</summary>
internal static class SimulateCommand
{
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(2);

    public static Command Create()
    {
        var command = new Command("simulate", "Simulate federated training of a built-in workload in one process");
        foreach (Option option in SimulateOptions.All) command.Add(option);
        command.SetAction(SimulateOptions.Read, static (asked, _) => RunAsync(asked));
        return command;
    }

    private static async Task<int> RunAsync(SimulateOptions asked)
    {
        using var interruption = new Interruption();
        using TelemetryExport? export = asked.Telemetry.Start();
        await LibTorchFetch.EnsureLoadedAsync();
        Workload workload = asked.Data.Workload;
        await ExternalFiles.FetchAsync(workload, interruption.Token);
        using WorkloadData data = await workload.LoadDataAsync(interruption.Token);
        IReadOnlyList<IReadOnlyList<int>> clients = asked.Data.Divide(data);
        asked = asked.For(clients.Count);
        double samples = asked.Protection.DeviceSamples ?? clients.Average(static own => (double)own.Count);
        using var simulation = new FederatedSimulation(
            () => workload.CreateModel(asked.Model, asked.Data.Seed), workload.Loss, data.Train, clients)
        {
            Strategy = asked.CreateStrategy(),
            Local = asked.Local,
            Fraction = asked.Fraction,
            Dropout = asked.Dropout,
            Privacy = Usage.Of(() => asked.Protection.Create(asked, samples)),
            SamplesPerClient = samples,
            ThreatModel = asked.Protection.ThreatModel,
            SecureAggregation = asked.Protection.SecureAggregation,
            Seed = asked.Data.Seed,
            Workers = asked.Workers,
            Profiles = asked.Conduct.ProfilesOf(clients, asked.Data.Seed),
            MaxClientWeight = asked.MaxClientWeight,
            OverSelection = asked.Conduct.OverSelection,
            Compression = asked.Conduct.Compression,
            ModelCompression = asked.Conduct.ModelCompression,
        };
        if (!simulation.IsWithinBudget)
        {
            throw new UsageException(
                $"with a noise multiplier of {simulation.Privacy!.NoiseMultiplier} one round alone costs more than an epsilon of "
                + $"{simulation.Privacy.Budget}: raise the noise multiplier, or omit it");
        }

        using RunDirectory directory = RunDirectory.Create(asked.RunDirectory, workload.Name, goesOn: false);
        SimulateConfiguration configuration = SimulateConfiguration.Of(asked, data, clients);
        directory.Write(RunFiles.Configuration, configuration);
        asked.Job.Save(Path.Combine(directory.FullPath, RunFiles.Job));
        using var events = new RunEvents(directory.FullPath, configuration);
        foreach (string warning in PrivacyWarnings.OfSimulation(asked, simulation)) CommandLine.Report(warning);
        TrainSummary summary = await TrainAsync(asked, simulation, data, directory, events, interruption.Token);
        simulation.Model.eval();
        using (no_grad()) summary = summary.WithMetrics(workload.Evaluate?.Invoke(simulation.Model, data));
        Comparison? comparison = asked.Compares ? await Comparison.TrainAsync(asked, data, clients, interruption.Token) : null;
        summary = summary with { LocalAccuracies = comparison?.Local, PooledAccuracies = comparison?.Pooled };
        PublishedResults.Finish(directory, simulation.Privacy?.Round, summary, asked.Json);
        if (comparison is not null && !asked.Json && simulation.Privacy is null)
        {
            Console.WriteLine(comparison.ForPeople(clients, summary.ClientAccuracies!));
        }

        return 0;
    }

    private static async Task<TrainSummary> TrainAsync(
        SimulateOptions asked, FederatedSimulation simulation, WorkloadData data, RunDirectory directory, RunEvents events,
        CancellationToken cancellationToken)
    {
        var clock = Stopwatch.StartNew();
        TimeSpan training = default, due = Interval;
        var rounds = new List<FederatedRound>();
        var evaluations = new List<EvaluationReport>();
        IReadOnlyList<IReadOnlyList<int>>? tested = asked.Data.DivideTest(data);
        using var ledger = new RoundLedger(Path.Combine(directory.FullPath, RoundLedger.FileName));
        while (rounds.Count < asked.Rounds)
        {
            if (!simulation.IsWithinBudget)
            {
                CommandLine.Report(
                    $"epsilon {simulation.Privacy!.Epsilon:0.####} is spent after {rounds.Count} rounds, and another would exceed "
                    + $"{simulation.Privacy.Budget}: stopping");
                break;
            }

            TimeSpan start = clock.Elapsed;
            FederatedRound round = await simulation.RunRoundAsync(cancellationToken);
            training += clock.Elapsed - start;
            EvaluationReport evaluation = await simulation.EvaluateAsync(data.Test, cancellationToken);
            ledger.Add(round.ForLedger(ParameterChecksum.Of(simulation.Model), simulation.SecureAggregation));
            rounds.Add(round);
            evaluations.Add(evaluation);
            events.Add(round, evaluation);
            ClientEvaluation? served = await simulation.EvaluateClientsAsync(round.Members, data.Test, tested, cancellationToken);
            PublishedResults.AddRound(
                directory, round.Privacy, FederatedSummary.MetricsOf(round, evaluation, clock.Elapsed, before: null, served));
            if (!round.IsApplied)
            {
                CommandLine.Report($"round {round.Round}: only {round.Arrived} of {round.Selected} updates arrived; model unchanged");
            }

            if (!asked.Verbose && clock.Elapsed < due) continue;
            due = clock.Elapsed + Interval;
            Console.Error.WriteLine(
                $"round {round.Round}/{asked.Rounds}  {round.Arrived} of {round.Selected} clients"
                + (round.Privacy is null ? $"  loss {round.Loss:0.0000}" : "")
                + FederatedSummary.Describe(evaluation));
        }

        IReadOnlyList<double>? accuracies = await simulation.MeasureClientsAsync(data.Test, tested, cancellationToken);
        return FederatedSummary.Of(
            asked.Data.Workload.Name, asked.Model, asked.Strategy, asked.Data.Seed, asked.Local, simulation.Model, rounds, evaluations,
            training, directory.FullPath) with
        {
            Workers = asked.Workers,
            ComputeSeconds = training.TotalSeconds,
            Compression = $"{asked.Conduct.Compression ?? CompressionSpec.None}",
            VirtualSeconds = rounds[^1].Seconds,
            Clients = asked.Data.Clients,
            ClientsPerRound = simulation.ClientsPerRound,
            Epsilon = simulation.Privacy?.Epsilon,
            Delta = simulation.Privacy?.Delta,
            NoiseMultiplier = simulation.Privacy?.NoiseMultiplier,
            ClientIds = accuracies is null ? null : simulation.MeasuredClients,
            ClientAccuracies = accuracies,
            WorstDecileAccuracy = accuracies is null ? null : ClientEvaluation.WorstDecileOf(accuracies),
        };
    }
}
