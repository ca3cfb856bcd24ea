using System.CommandLine;
using System.Diagnostics;
using static System.FormattableString;

namespace Skein.Benchmarks.Federated;

/// <summary>
/// The coordinator alone: its servers are processes, and this one stands for all devices, which enrol, and send updates that nobody has
/// trained for. Both share the machine's cores, so that the time of the servers' processors is shown too, and a <see cref="BareStream"/>
/// that gets the same after each round.
/// </summary>
internal static class CoordinatorBenchmark
{
    private static readonly Option<int> Devices = new("--devices") { DefaultValueFactory = static _ => 1000, Description = "In a round" };
    private static readonly Option<int> Registered = new("--registered")
    {
        Description = "So many devices enrol and do nothing, in place of a round",
    };
    private static readonly Option<int> Parallel = new("--parallel")
    {
        DefaultValueFactory = static _ => 16,
        Description = "Updates under way at once",
    };
    private static readonly Option<int> Length = new("--values")
    {
        DefaultValueFactory = static _ => 250_000,
        Description = "Of an update",
    };
    private static readonly Option<int> Rounds = new("--rounds")
    {
        DefaultValueFactory = static _ => 12,
        Description = "The first half is left out: code is compiled then",
    };
    private static readonly Option<int> Silos = new("--silos") { DefaultValueFactory = static _ => 1 };
    private static readonly Option<string?> State = new("--state")
    {
        Description = "As of skein federated server; default: a temporary folder",
    };
    private static readonly Option<string?> Folder = new("--serve")
    {
        Description = "Be one of the servers, with its files in that folder",
    };

    public static Command Command()
    {
        var command = new Command("coordinator", "Accepted updates a second, the time of a round, and memory for registered devices")
        {
            Devices, Registered, Parallel, Length, Rounds, Silos, State, Folder,
        };
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        int devices = parsed.GetValue(Devices), length = parsed.GetValue(Length), silos = parsed.GetValue(Silos);
        int rounds = parsed.GetValue(Rounds);
        if (parsed.GetValue(Folder) is { } own)
        {
            await CoordinatorProcess.ServeAsync(own, parsed.GetRequiredValue(State)!, rounds, devices, length, cancellationToken);
            return;
        }

        string folder = Directory.CreateTempSubdirectory("skein-coordinator-").FullName;
        string state = parsed.GetValue(State) ?? Path.Combine(folder, "state");
        var servers = new List<CoordinatorProcess>();
        try
        {
            for (int silo = 0; silo < silos; silo++)
            {
                servers.Add(await CoordinatorProcess.StartAsync(Path.Combine(folder, $"silo-{silo}"), state, rounds, devices, length));
            }

            using var crowd = new DeviceCrowd(servers, parsed.GetValue(Parallel));
            if (parsed.GetValue(Registered) is > 0 and var registered)
            {
                long start = Stopwatch.GetTimestamp();
                await crowd.EnrolAsync(registered);
                Console.WriteLine("| registered devices | enrolled a second | memory of the server, MB |");
                Console.WriteLine("| --- | --- | --- |");
                double enrolled = registered / Stopwatch.GetElapsedTime(start).TotalSeconds;
                Console.WriteLine(Invariant($"| {registered:N0} | {enrolled:N0} | {servers[0].Memory / 1e6:N0} |"));
                return;
            }

            using CoordinatorProcess bare = await CoordinatorProcess.StartBareAsync(Path.Combine(folder, "bare"));
            using var same = new DeviceCrowd([bare], parsed.GetValue(Parallel));
            await crowd.EnrolAsync(devices);
            List<double> accepted = [], used = [], whole = [], possible = [], min = [];
            for (int round = 0; round < rounds; round++)
            {
                await crowd.JoinAsync(length);
                long began = Stopwatch.GetTimestamp();
                await SendAsync(crowd, servers, accepted, used);
                await servers[0].RoundIsOverAsync(cancellationToken);
                whole.Add(Stopwatch.GetElapsedTime(began).TotalSeconds);
                same.Imitate(crowd);
                await SendAsync(same, [bare], possible, min);
            }

            Console.WriteLine(
                "| state | silos | devices | accepted a second | bare stream | servers' processor time for each, ms | bare stream "
                + "| round, s | peak memory, MB |");
            Console.WriteLine("| --- | --- | --- | --- | --- | --- | --- | --- | --- |");
            double peak = servers.Max(static server => server.PeakMemory) / 1e6;
            string place = state.StartsWith(folder, StringComparison.Ordinal) ? "folder" : state.Split(':')[0];
            string speed = Invariant(
                $"{TypicalOf(accepted):N0} | {TypicalOf(possible):N0} | {TypicalOf(used):0.00} | {TypicalOf(min):0.00}");
            Console.WriteLine(Invariant($"| {place} | {silos} | {devices:N0} | {speed} | {TypicalOf(whole):0.0} | {peak:N0} |"));
        }
        finally
        {
            foreach (CoordinatorProcess server in servers) server.Dispose();
            Directory.Delete(folder, recursive: true);
        }

        async Task SendAsync(DeviceCrowd from, IReadOnlyList<CoordinatorProcess> to, List<double> speed, List<double> processor)
        {
            double[] before = [.. to.Select(static server => server.ProcessorSeconds)];
            long began = Stopwatch.GetTimestamp();
            await from.SendAsync();
            speed.Add(devices / Stopwatch.GetElapsedTime(began).TotalSeconds);
            processor.Add(1000 * to.Zip(before, static (server, at) => server.ProcessorSeconds - at).Sum() / devices);
        }

        double TypicalOf(List<double> all) => Statistics.Median([.. all.Skip(rounds / 2)]);
    }
}
