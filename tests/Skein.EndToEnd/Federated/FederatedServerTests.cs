using System.Text.Json;
using Skein.Collectives.Tests.Rendezvous;
using Skein.Federated.Server;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary><c>skein federated server</c> and its clients as processes, which come and go.</summary>
[Trait("Part", "clusters")]
[Trait("Platform", "Linux")]
public sealed class FederatedServerTests(RedisServer redis, TrainingRuns runs) : IClassFixture<RedisServer>, IDisposable
{
    private const int Clients = 2, Continue = 18, Stop = 19;
    private static readonly string[] Training =
        ["--local-epochs", "1", "--learning-rate", "0.1", "--seed", "4"];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-coordinator-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Devices_train_what_a_simulation_trains_to_the_last_bit()
    {
        string[] fewer = ["--compression", "topk:0.1", "--model-compression", "fp16"];
        JsonElement simulated = await SimulateAsync("scaffold", 2, fewer);
        await using SkeinProcess server = StartServer($"127.0.0.1:{LoopbackPorts.Free()}", "scaffold", 2, options: fewer);
        string address = await server.AddressAsync();
        SkeinProcess[] clients = [.. Enumerable.Range(0, Clients).Select(client => StartClient(client, address))];
        try
        {
            JsonElement trained = await TrainingResult.OfAsync(server);
            Assert.Equal(simulated.Checksum(), trained.Checksum());
            foreach (string same in (string[])["accuracy_history", "loss_history", "steps", "bytes_up", "bytes_down", "rounds", "clients"])
            {
                Assert.Equal(simulated.GetProperty(same).GetRawText(), trained.GetProperty(same).GetRawText());
            }

            // They end with the server's last round, and have its model.
            foreach (SkeinProcess client in clients) Assert.Equal(simulated.Checksum(), (await TrainingResult.OfAsync(client)).Checksum());
        }
        finally
        {
            foreach (SkeinProcess client in clients) await client.DisposeAsync();
        }

        JsonElement[] rounds = [.. File.ReadLines(Path.Combine(directory, "run", "metrics.jsonl")).Select(TrainingResult.Parse)];
        Assert.Equal(2, rounds.Length);
        Assert.Equal((Clients, Clients, Clients, 0, 0), Counts(rounds[1]));
        JsonElement last = TrainingResult.Parse(File.ReadLines(Path.Combine(directory, "simulated", "metrics.jsonl")).Last());
        Assert.Equal((1, Clients, Clients, 0, 0), Counts(last));
        Assert.Equal(
            simulated.Numbers<double>("client_accuracies").Min(),
            last.GetProperty("clients_after").GetProperty("worst_decile").GetDouble());
        foreach (string audited in (string[])["run", "state"])
        {
            string[] output = await runs.CommandAsync("federated", "audit", Path.Combine(directory, audited), "--json");
            JsonElement audit = TrainingResult.Parse(output[^1]);
            Assert.Equal(simulated.Checksum(), audit.GetProperty("model").GetString());
            Assert.Equal(audited == "run", audit.GetProperty("has_result").GetBoolean());
        }

        if (!OperatingSystem.IsWindows())
        {
            const UnixFileMode OwnerOnly = UnixFileMode.UserRead | UnixFileMode.UserWrite;
            foreach (string secret in (string[])["enrolment.token", "identity.pem", "operator.json"])
            {
                Assert.Equal(OwnerOnly, File.GetUnixFileMode(StatePathOf(secret)));
            }
        }
    }

    // The victims are 0 for the server, and 1 or 2 for a client. After them, the server is always killed.
    // benchmarks -- federated chaos does the same a hundred times.
    [Theory]
    [InlineData(1)]
    [InlineData(0, 1, 2, Traits = ["Duration", "Long", "Workers", "Cold"])]
    public async Task Server_and_clients_may_be_killed_at_any_moment_and_the_last_bits_are_those_of_an_undisturbed_run(params int[] victims)
    {
        // Endless until the last kill, so that none comes too late.
        int rounds = 1_000_000;
        string address = $"127.0.0.1:{LoopbackPorts.Free()}";
        var random = new Random(6);
        var processes = new List<SkeinProcess>();
        try
        {
            SkeinProcess[] running = [Start(0), .. new SkeinProcess[Clients]];
            // Devices need its token.
            await running[0].AddressAsync();
            for (int client = 1; client <= Clients; client++) running[client] = Start(client);
            await running[0].WaitForLinesAsync(1, static line => line.StartsWith("round 1/", StringComparison.Ordinal));
            foreach (int killed in victims)
            {
                await KillAsync(running[killed]);
                running[killed] = Start(killed);
                await Task.Delay(random.Next(300));
            }

            await running[0].WaitForLinesAsync(1, static line => line.StartsWith("round ", StringComparison.Ordinal));
            await KillAsync(running[0]);
            // The coordinator may have stored a round that it has not recorded yet.
            rounds = File.ReadLines(Path.Combine(directory, "run", "metrics.jsonl")).Count() + 3;
            JsonElement trained = await TrainingResult.OfAsync(Start(0));
            JsonElement undisturbed = await SimulateAsync("fedavgm:0.5", rounds);
            Assert.Equal(undisturbed.Checksum(), trained.Checksum());
            Assert.Equal(rounds, trained.GetProperty("rounds").GetInt32());
            foreach (SkeinProcess client in running[1..])
            {
                Assert.Equal(undisturbed.Checksum(), (await TrainingResult.OfAsync(client)).Checksum());
            }
        }
        finally
        {
            foreach (SkeinProcess process in processes) await process.DisposeAsync();
        }

        SkeinProcess Start(int place)
        {
            SkeinProcess process = place == 0 ? StartServer(address, "fedavgm:0.5", rounds) : StartClient(place - 1, address);
            processes.Add(process);
            return process;
        }

        // Disposing sends SIGKILL, and also waits for a warm worker to die.
        ValueTask KillAsync(SkeinProcess process)
        {
            processes.Remove(process);
            return process.DisposeAsync();
        }
    }

    [Fact]
    [Trait("Duration", "Long")]
    [Trait("Workers", "Cold")]
    public async Task A_round_goes_on_without_a_client_that_is_gone_and_a_revoked_one_is_not_let_in()
    {
        await using SkeinProcess server = StartServer("127.0.0.1:0", "fedavg", 3, minimum: 1, "--clients", "2");
        string address = await server.AddressAsync();
        using var coordinator = new FederatedOperator(StatePathOf(""));
        await using SkeinProcess lost = StartClient(0, address);
        await WaitForAsync(coordinator, static status => status.Present == 1);
        lost.Signal(Stop);
        await using SkeinProcess other = StartClient(1, address);
        await WaitForRoundAsync(coordinator, stopped: lost, starting: other);
        await WaitForAsync(coordinator, static status => status.Arrived == 1);
        // Otherwise the run would finish right after the revocation.
        other.Signal(Stop);
        lost.Signal(SkeinProcess.Kill);

        await using SkeinProcess devices = SkeinProcess.Start(
            "federated", "devices", "--state", StatePathOf(""), "--revoke", "0", "--json");
        Assert.Equal(0, await devices.ExitAsync());
        JsonElement[] listed = [.. TrainingResult.Parse(devices.Output[^1]).EnumerateArray()];
        Assert.Equal([true, false], listed.Select(static device => device.GetProperty("is_revoked").GetBoolean()));
        await using SkeinProcess again = StartClient(0, address);
        Assert.Equal(1, await again.ExitAsync());
        Assert.Contains("was revoked", Assert.Single(again.Errors), StringComparison.Ordinal);

        other.Signal(Continue);
        JsonElement result = await TrainingResult.OfAsync(server);
        Assert.Equal(3, result.GetProperty("rounds").GetInt32());
        Assert.Equal(1, result.GetProperty("updates_dropped").GetInt64());
        Assert.Equal(result.Checksum(), (await TrainingResult.OfAsync(other)).Checksum());
    }

    [Fact]
    [Trait("Duration", "Long")]
    [Trait("Workers", "Cold")]
    public async Task Of_two_servers_on_a_Redis_one_may_be_lost_in_a_round()
    {
        redis.SkipIfMissing();
        await LoseOneOfTwoAsync([("SKEIN_REDIS_PASSWORD", redis.Password)], "--state", $"redis://{redis.Address}/test");
    }

    [Fact]
    [Trait("Duration", "Long")]
    [Trait("Workers", "Cold")]
    public async Task Of_two_servers_on_a_PostgreSQL_one_may_be_lost_in_a_round_with_all_updates_in_a_bucket()
    {
        await using PostgresServer? postgres = await PostgresServer.StartAsync();
        Assert.SkipWhen(postgres is null, "PostgreSQL is not installed (Debian: apt-get install postgresql)");
        await using S3Server? bucket = await S3Server.StartAsync();
        Assert.SkipWhen(bucket is null, S3Server.Missing);
        await LoseOneOfTwoAsync(
            [("PGPASSWORD", postgres.Password), .. S3Server.Credentials], "--state", $"postgres://{postgres.Address}/postgres/test",
            "--updates", $"s3://{S3Server.Bucket}/training", "--s3-endpoint", bucket.Endpoint.OriginalString);
    }

    private async Task LoseOneOfTwoAsync((string, string?)[] environment, params string[] place)
    {
        JsonElement undisturbed = await SimulateAsync("fedavgm:0.5", 3);
        await using SkeinProcess first = StartSilo("first");
        string lost = await first.AddressAsync();
        await using SkeinProcess second = StartSilo("second");
        string address = await second.AddressAsync(), folder = Path.Combine(directory, "second");
        using var coordinator = new FederatedOperator(folder);

        // One device holds the round open, while the other is told by the first server that its update has arrived, and forgets it.
        await using SkeinProcess slow = StartClient(1, address, "second");
        await WaitForAsync(coordinator, static status => status.Present == 1);
        slow.Signal(Stop);
        await using SkeinProcess quick = StartClient(0, lost, "first");
        await WaitForRoundAsync(coordinator, stopped: slow, starting: quick);
        await WaitForAsync(coordinator, status => status.Arrived == 1 && !File.Exists(Path.Combine(directory, "client-0", "update")));
        Assert.StartsWith(
            "0 of 3 rounds are over; round 1 has 1 of 2 updates",
            Assert.Single(await runs.CommandAsync("federated", "status", "--state", folder)), StringComparison.Ordinal);
        first.Signal(SkeinProcess.Kill);
        quick.Signal(SkeinProcess.Kill);
        await quick.ExitAsync();
        slow.Signal(Continue);
        await second.WaitForLinesAsync(1, static line => line.StartsWith("round 1/3  2 of 2", StringComparison.Ordinal));

        await using SkeinProcess again = StartClient(0, address, "second");
        foreach (SkeinProcess process in (SkeinProcess[])[second, slow, again])
        {
            Assert.Equal(undisturbed.Checksum(), (await TrainingResult.OfAsync(process)).Checksum());
        }

        SkeinProcess StartSilo(string name) => SkeinProcess.Start(
            environment,
            [
                "federated", "server", "--listen", "127.0.0.1:0", .. place, "--strategy", "fedavgm:0.5", "--rounds", "3", "--min-clients",
                $"{Clients}", .. Training, "--json", "--run-dir", Path.Combine(directory, name),
            ]);
    }

    // A stopped device counts as present for at most 30 seconds, and on a busy machine another may take longer to start.
    private static async Task WaitForRoundAsync(FederatedOperator coordinator, SkeinProcess stopped, SkeinProcess starting)
    {
        for (int renewals = 0; renewals < 5; renewals++)
        {
            bool isOpen = false;
            await WaitForAsync(coordinator, status => (isOpen = status.Open is not null) || status.Present == 0);
            if (isOpen) return;
            starting.Signal(Stop);
            stopped.Signal(Continue);
            await WaitForAsync(coordinator, static status => status.Present > 0);
            stopped.Signal(Stop);
            starting.Signal(Continue);
        }
    }

    private static async Task WaitForAsync(FederatedOperator coordinator, Func<CoordinatorStatus, bool> condition)
    {
        using var limit = new CancellationTokenSource(TimeSpan.FromMinutes(2));
        while (!condition(await coordinator.ReadStatusAsync(limit.Token))) await Task.Delay(200, limit.Token);
    }

    private static (int Minimum, int Target, int Arrived, int Dropped, int Late) Counts(JsonElement round) => (
        round.GetProperty("minimum").GetInt32(), round.GetProperty("target").GetInt32(), round.GetProperty("arrived").GetInt32(),
        round.GetProperty("dropped").GetInt32(), round.GetProperty("late").GetInt32());

    private async Task<JsonElement> SimulateAsync(string strategy, int rounds, params string[] options)
    {
        string[] output = await runs.CommandAsync(
        [
            "federated", "simulate", "--clients", $"{Clients}", "--partition", "dirichlet:0.5", .. Training, "--strategy", strategy,
            "--rounds", $"{rounds}", .. options, "--json", "--run-dir", Path.Combine(directory, "simulated"),
        ]);
        return TrainingResult.Parse(output[^1]);
    }

    private SkeinProcess StartServer(
        string listen, string strategy, int rounds, int minimum = Clients, params string[] options) => SkeinProcess.Start(
    [
        "federated", "server", "--listen", listen, "--state", StatePathOf(""), "--strategy", strategy, "--rounds", $"{rounds}",
        "--min-clients", $"{minimum}", .. Training, .. options, "--json", "--run-dir", Path.Combine(directory, "run"),
    ]);

    private SkeinProcess StartClient(int client, string address, string server = "state") => SkeinProcess.Start(
        "federated", "client", "--server", $"https://{address}", "--token-file", Path.Combine(directory, server, "enrolment.token"),
        "--server-certificate", Path.Combine(directory, server, "server.crt"), "--partition", $"{client}/{Clients}",
        "--partition-kind", "dirichlet:0.5",
        "--seed", "4", "--state", Path.Combine(directory, $"client-{client}"), "--json");

    private string StatePathOf(string name) => Path.Combine(directory, "state", name);
}
