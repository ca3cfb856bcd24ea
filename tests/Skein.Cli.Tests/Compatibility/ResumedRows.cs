using System.CommandLine;
using System.Net;
using Skein.Cli.Federated;
using Skein.Export;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Strategies;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Workloads.Recommending;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Resumes the half-trained runs of a scenario, and stops each fit when it has got its rows.</summary>
/// <remarks>The scenario's folder must be the working directory.</remarks>
internal static class ResumedRows
{
    private const string Coordinator = "federated server --schema schema.json --model linear --rounds 4 --local-epochs 1";

    // Other tests resume these in another way, so their transcripts have no command that fits into this process.
    private static readonly Dictionary<string, string[]> OwnCommands = new()
    {
        ["a0b70537/study"] = ["train --config study/trial-0/job.json --resume --run-dir study/trial-0"],
        ["d7e8ddf9/fit-workers"] = ["train --config run/job.json --workers 1 --resume --run-dir run"],
        ["02aeea03/standing-federation"] =
        [
            Coordinator,
            "federated client --data partner.csv --run-dir partner --state device-0",
        ],
        ["83a15663/private-sites"] =
        [
            $"{Coordinator} --privacy samples --device-samples 150 --noise-multiplier 2",
            "federated client --data site-0.csv --run-dir site-0 --state device-0",
            "federated client --data site-1.csv --run-dir site-1 --state device-1",
        ],
        ["eee8a3ee/private-policies"] =
        [
            $"{Coordinator} --privacy samples --device-samples 2000 --noise-multiplier 2 --init-from first",
            "federated client --data site-0.csv --run-dir site-0 --state device-0",
            "federated client --data site-1.csv --run-dir site-1 --state device-1",
        ],
    };

    /// <summary>The scenarios with a run or a federation to resume, except for federations of a built-in workload.</summary>
    public static IEnumerable<string> Scenarios =>
        ReleaseScenario.With(static command => IsResume(command) || IsResumedCoordinator(command)).Union(OwnCommands.Keys);

    /// <summary>Returns the rows of the scenario's run, or of each of its sites.</summary>
    public static async Task<ObservedRows[]> ObserveAsync(string name, ReleaseScenario files)
    {
        IEnumerable<RecordedCommand> resuming =
            files.Commands.Where(static command => IsResume(command) || IsResumedCoordinator(command) || command.Host == "device");
        string[][] commands = OwnCommands.TryGetValue(name, out string[]? own)
            ? [.. own.Select(static command => command.Split(' '))]
            : [.. resuming.Select(static command => command.Arguments())];
        if (commands[0] is ["train", ..]) return [await ObserveAsync(commands.Single())];

        List<ObservedRows> sites = [];
        await ServeAsync(commands[0], async server =>
        {
            foreach (string[] site in commands[1..])
            {
                string[] credentials = site.Contains("--token-file")
                    ? []
                    : ["--token-file", "server/enrolment.token", "--server-certificate", "server/server.crt"];
                sites.Add(await ObserveAsync([.. site, .. credentials, "--server", $"https://{server}"]));
            }
        });
        return [.. sites];
    }

    /// <summary>Runs a command up to the start of its fit. Any folds that it has yet to train come before that.</summary>
    public static async Task<ObservedRows> ObserveAsync(string[] command)
    {
        ObservedRows? rows = null;
        WorkerFit.Observer.Value = worker =>
        {
            if (worker.Fold is null) Stop(ReadRows(worker));
        };
        DeviceRun.Observer.Value = site => Stop(ReadRows(site));

        (_, _, string[] errors) = await InProcess.RunAsync(command);
        return rows ?? throw new InvalidOperationException($"{string.Join(' ', command)} began no fit: {string.Join('\n', errors)}");

        void Stop(ObservedRows observed)
        {
            rows = observed;
            throw new UsageException("the test has seen the rows");
        }
    }

    private static bool IsResume(RecordedCommand command) =>
        command.Host == "test" && command.Command.StartsWith("train ", StringComparison.Ordinal) && command.Command.Contains(" --resume");

    private static bool IsResumedCoordinator(RecordedCommand command) =>
        command.Host == "coordinator" && command.Command.Contains(" --schema ") && !command.Command.Contains(" --new-run");

    private static ObservedRows ReadRows(Worker worker)
    {
        if (worker.Options.Data is RecommendData { Shard: var shard })
        {
            return new(RowIdentities.Read(shard.Training), [.. RowIdentities.Read(shard.HeldOut), .. RowIdentities.Read(shard.Test)]);
        }

        uint[] validation = RowIdentities.Read(worker.Splits.Validation?.Data);
        return new(RowIdentities.Read(worker.Splits.Train), [.. validation, .. RowIdentities.Read(worker.Splits.Test)]);
    }

    private static ObservedRows ReadRows(DeviceData site) =>
        new(RowIdentities.Read(site.Train), [.. RowIdentities.Read(site.Validation), .. RowIdentities.Read(site.Test)]);

    // No site trains, so the coordinator is cancelled.
    private static async Task ServeAsync(string[] command, Func<IPEndPoint, Task> runSites)
    {
        ParseResult parsed = InProcess.Root.Parse(command);
        var started = new TaskCompletionSource<IPEndPoint>(TaskCreationOptions.RunContinuationsAsynchronously);
        CoordinatorJob job = FederatedJob.Of<CoordinatorJob>(FederatedSyntax.Read(parsed)) with
        {
            State = "server",
            RunDirectory = "run",
            Clients = 2,
            Listen = new(IPAddress.Loopback, 0),
            CreateTrainingPackage = TrainingGraph.CreatePackage,
            Started = server => started.SetResult(server.Endpoint),
        };
        using var stop = new CancellationTokenSource();
        Task coordinator = job.RunAsync(stop.Token);
        await await Task.WhenAny(started.Task, coordinator);
        try
        {
            await runSites(await started.Task);
        }
        finally
        {
            await stop.CancelAsync();
            await coordinator.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing | ConfigureAwaitOptions.ContinueOnCapturedContext);
        }
    }
}
