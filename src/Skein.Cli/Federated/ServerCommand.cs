using System.CommandLine;
using System.Diagnostics;
using Skein.Cli.LibTorch;
using Skein.Collectives.Files;
using Skein.Collectives.Rendezvous;
using Skein.Federated;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using Skein.Hosting.Observability;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated server</c>: trains a workload on devices that reach it over the network.</summary>
internal static class ServerCommand
{
    public static Command Create()
    {
        var command = new Command("server", "Run the coordinator that trains a built-in workload on remote devices");
        foreach (Option option in ServerOptions.All) command.Add(option);
        command.SetAction(ServerOptions.Read, static (asked, _) => RunAsync(asked));
        return command;
    }

    private static async Task<int> RunAsync(ServerOptions asked)
    {
        bool isTerminated = false;
        using var interruption = new Interruption { Terminating = () => isTerminated = true };
        try
        {
            using TelemetryExport? export = asked.Telemetry.Start();
            await LibTorchFetch.EnsureLoadedAsync();
            await ExternalFiles.FetchAsync(asked.Workload, interruption.Token);
            using WorkloadData data = await asked.Workload.LoadDataAsync(interruption.Token);
            using RunDirectory directory = RunDirectory.Create(asked.RunDirectory, asked.Workload.Name, goesOn: false);
            await using FederatedServer server = await FederatedServer.StartAsync(
                asked.Workload.CreateModel(asked.Model, asked.Server.Seed), asked.Workload.Loss,
                asked.Server with { TestData = data.Test, Folder = directory.FullPath, Logger = LauncherEnvironment.CreateLogger() },
                interruption.Token);
            if (server.SiloEndpoint is { } silo) await Console.Error.WriteLineAsync($"other servers of this run connect to {silo}");
            await Console.Error.WriteLineAsync(
                $"coordinator at https://{server.Endpoint}, certificate {server.Fingerprint} (SHA-256); devices need server.crt and "
                + $"enrolment.token of {server.Folder}");
            foreach (string warning in asked.Warnings) CommandLine.Report(warning);
            await CoordinateAsync(asked, server, data, directory, interruption.Token);
            return 0;
        }
        catch (OperationCanceledException) when (isTerminated)
        {
            return CommandLine.Saved;
        }
    }

    private static async Task CoordinateAsync(
        ServerOptions asked, FederatedServer server, WorkloadData data, RunDirectory directory, CancellationToken cancellationToken)
    {
        var clock = Stopwatch.StartNew();
        var rounds = new List<RoundRecord>();
        using var events = new RunEvents(directory.FullPath, null);
        await foreach (RoundRecord measured in server.RoundsAsync(cancellationToken))
        {
            // The workload's test data say nothing about a task that the devices bring.
            RoundRecord record = server.DevicesHaveOwnData ? measured with { Evaluation = null } : measured;
            rounds.Add(record);
            events.Add(record.Round, record.Evaluation);
            PublishedResults.AddRound(
                directory, record.Round.Privacy,
                FederatedSummary.MetricsOf(record.Round, record.Evaluation, clock.Elapsed, record.ClientsBefore, after: null));
            await Console.Error.WriteLineAsync(
                $"round {record.Round.Round}/{asked.Server.Rounds}  {record.Round.Arrived} of {record.Round.Selected} clients"
                + (record.Round.IsApplied
                    ? record.Round.Loss is { } loss ? $"  loss {loss:0.0000}" : ""
                    : $", {record.Round.Minimum} are needed, so the model is unchanged")
                + FederatedSummary.Describe(record.Evaluation));
        }

        RoundPrivacy? privacy = rounds[^1].Round.Privacy;
        if (rounds.Count < asked.Server.Rounds)
        {
            CommandLine.Report(
                $"epsilon {privacy!.Epsilon:0.####} is spent after {rounds.Count} rounds, and another would exceed the budget: the "
                + "training ends here");
        }

        server.Model.eval();
        TrainSummary summary = FederatedSummary.Of(
            asked.Workload.Name, asked.Model, asked.Strategy, asked.Server.Seed, asked.Server.Local, server.Model,
            [.. rounds.Select(static record => record.Round)], DeviceResults.EvaluationsOf(server, rounds), clock.Elapsed,
            directory.FullPath) with
        {
            // Under differential privacy, the number of clients that were sampled is not public.
            Clients = privacy is null
                ? Math.Max(asked.Server.Clients, rounds.SelectMany(static record => record.Round.Members).Distinct().Count())
                : asked.Server.Clients,
            Epsilon = privacy?.Epsilon,
            Delta = privacy?.Delta,
            NoiseMultiplier = privacy?.NoiseMultiplier,
        };
        summary = await DeviceResults.AddAsync(summary, server, cancellationToken);
        if (!server.DevicesHaveOwnData)
        {
            using (no_grad()) summary = summary.WithMetrics(asked.Workload.Evaluate?.Invoke(server.Model, data));
        }

        // An audit holds the two against each other.
        byte[] ledger = await File.ReadAllBytesAsync(Path.Combine(server.Folder, RoundLedger.FileName), cancellationToken);
        DurableFile.Write(Path.Combine(directory.FullPath, RoundLedger.FileName), file => file.Write(ledger));
        PublishedResults.Finish(directory, privacy, summary, asked.Json);
    }
}
