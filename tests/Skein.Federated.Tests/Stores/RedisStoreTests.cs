using System.Net;
using System.Net.NetworkInformation;
using System.Text.Json.Nodes;
using Skein.Collectives.Tests.Rendezvous;
using Skein.Federated.Server;
using Skein.Federated.Tests.Devices;
using Skein.Training.Data;
using StackExchange.Redis;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Stores;

/// <summary>A coordinator on a real Redis server.</summary>
[Trait("Tier", "Full")]
public sealed class RedisStoreTests : StoreTests
{
    private const string Membership = "skein-federated/test/members/skein-federated/test";

    [Fact]
    public async Task A_rediss_url_verifies_the_server_and_logs_in_with_its_user_and_certificate()
    {
        await using RedisServer redis = await StartRedisAsync(port =>
            $"port 0\ntls-port {port}\ntls-cert-file {Certificate}\ntls-key-file {Key}\ntls-ca-cert-file {Certificate}\n"
            + "user coordinator on >other ~* &* +@all\n");
        string identity = $"ssl_certfile={Certificate}&ssl_keyfile={Key}", trusted = $"{identity}&ssl_ca_certs={Certificate}";
        foreach (string url in (string[])[$"coordinator@{redis.Address}/test?{identity}", $"{redis.Address}/test?{trusted}"])
        {
            await Assert.ThrowsAsync<FederatedException>(() => StartAsync(Options($"rediss://{url}") with { RedisPassword = "other" }));
        }

        await using FederatedServer server =
            await StartAsync(Options($"rediss://coordinator@{redis.Address}/test?{trusted}") with { RedisPassword = "other" });
        await AssertTrainsAsync(server);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_model_above_the_limits_of_a_Redis_string_and_of_one_page_of_a_sum_trains_on_two_servers()
    {
        const int Length = 4_500_000;
        await using RedisServer redis = await StartRedisAsync(static port => $"port {port}\nproto-max-bulk-len 9mb\n");
        await using FederatedServer first = await StartWideAsync("first"), second = await StartWideAsync("second");
        Task devices = Task.WhenAll(TrainWideAsync(first, 0), TrainWideAsync(second, 1));
        await Task.WhenAll(LocalFederation.RoundsOfAsync(first), LocalFederation.RoundsOfAsync(second), devices);

        // From zero, one step with label 1 or 2 changes each weight by 0.2 or 0.4 times its feature.
        using Tensor expected = linspace(0, 1, Length) * 0.3f;
        Assert.True(first.Model.parameters().Single().flatten().allclose(expected, atol: 1e-6));

        static nn.Module<Tensor, Tensor> Wide()
        {
            var model = nn.Linear(Length, 1, hasBias: false);
            nn.init.zeros_(model.weight);
            return model;
        }

        Task<FederatedServer> StartWideAsync(string process) => FederatedServer.StartAsync(
            Wide(), LocalFederation.SquaredError, Options(redis, process) with { Rounds = 1, MinimumClients = 2 });

        async Task TrainWideAsync(FederatedServer server, int client)
        {
            using var data = new InMemoryDataset(linspace(0, 1, Length).unsqueeze(0), ones(1, 1) * (client + 1));
            using var device = new FederatedClient(Wide(), LocalFederation.SquaredError, data, Federation.DeviceOptions(server, client));
            Assert.Equal(1, await device.RunAsync());
        }
    }

    [Fact]
    public async Task A_restarted_server_replaces_a_killed_one_without_waiting_for_votes()
    {
        await using RedisServer redis = await StartRedisAsync();
        await using ConnectionMultiplexer admin = await ConnectionMultiplexer.ConnectAsync(redis.Configuration);
        IDatabase database = admin.GetDatabase();
        HashEntry[] whileAlive;
        await using (await StartAsync(Options(redis))) whileAlive = await database.HashGetAllAsync(Membership);
        // A killed process leaves its entry as it was.
        await database.HashSetAsync(Membership, whileAlive);

        await using FederatedServer server = await StartAsync(Options(redis));
        JsonNode killed = JsonNode.Parse((string)(await database.HashGetAsync(Membership, SiloOf(whileAlive).Name))!)!;
        Assert.Equal((int)SiloStatus.Dead, killed["Status"]!.GetValue<int>());
        Assert.Empty(killed["SuspectTimes"]?.AsArray() ?? []);
        await AssertTrainsAsync(server);
    }

    [Fact]
    public async Task A_server_that_is_declared_dead_throws_and_leaves_its_program_running()
    {
        await using RedisServer redis = await StartRedisAsync();
        await using ConnectionMultiplexer admin = await ConnectionMultiplexer.ConnectAsync(redis.Configuration);
        IDatabase database = admin.GetDatabase();
        await using (FederatedServer dead = await StartAsync(Options(redis)))
        {
            Task rounds = LocalFederation.RoundsOfAsync(dead);
            // Its own heartbeat may overwrite the verdict.
            while (await Task.WhenAny(rounds, Task.Delay(100)) != rounds)
            {
                HashEntry silo = SiloOf(await database.HashGetAllAsync(Membership));
                JsonNode entry = JsonNode.Parse((string)silo.Value!)!;
                entry["Status"] = (int)SiloStatus.Dead;
                await database.HashSetAsync(Membership, silo.Name, entry.ToJsonString());
                await database.HashIncrementAsync(Membership, "Version");
            }

            await Assert.ThrowsAsync<FederatedException>(() => rounds);
        }

        await using FederatedServer server = await StartAsync(Options(redis));
        await AssertTrainsAsync(server);
    }

    [Fact]
    public async Task An_outage_is_logged_and_training_continues_after_it()
    {
        await using RedisServer redis = await StartRedisAsync();
        await using ConnectionMultiplexer admin = await ConnectionMultiplexer.ConnectAsync($"{redis.Configuration},allowAdmin=true");
        await using FederatedServer server = await StartAsync(Options(redis));
        await admin.GetDatabase().ExecuteAsync("ACL", "SETUSER", "default", "-@read", "-@write");
        await Federation.LoggedAsync($"{redis.Address} is unavailable");
        await admin.GetDatabase().ExecuteAsync("ACL", "SETUSER", "default", "+@all");
        await Federation.LoggedAsync($"{redis.Address} is available");
        await AssertTrainsAsync(server);
    }

    [Fact]
    public async Task The_silo_port_is_an_option_and_a_wildcard_announces_a_reachable_address()
    {
        await using RedisServer redis = await StartRedisAsync();
        FederatedServerOptions options = Options(redis) with { Listen = new IPEndPoint(IPAddress.Any, 0) };
        IPAddress[] external =
        [
            .. NetworkInterface.GetAllNetworkInterfaces().Where(static card => card.OperationalStatus != OperationalStatus.Down)
                .SelectMany(static card => card.GetIPProperties().UnicastAddresses, static (_, one) => one.Address)
                .Where(static address => !IPAddress.IsLoopback(address) && !address.IsIPv6LinkLocal),
        ];
        int port;
        await using (FederatedServer first = await StartAsync(options))
        {
            Assert.Contains(first.SiloEndpoint!.Address, external.DefaultIfEmpty(IPAddress.Loopback));
            port = first.SiloEndpoint.Port;
            await Assert.ThrowsAsync<FederatedException>(() => StartAsync(options with { SiloPort = port }));
        }

        await using FederatedServer second = await StartAsync(options with { SiloPort = port, SiloAddress = IPAddress.Loopback });
        Assert.Equal(new IPEndPoint(IPAddress.Loopback, port), second.SiloEndpoint);
    }

    private static HashEntry SiloOf(HashEntry[] table) => table.Single(static entry => entry.Name != "Version");

    private static async Task<RedisServer> StartRedisAsync(Func<int, string>? settings = null)
    {
        RedisServer redis = settings is null ? new() : new() { Settings = settings };
        await redis.InitializeAsync();
        redis.SkipIfMissing();
        return redis;
    }

    private FederatedServerOptions Options(RedisServer redis, string process = "first") =>
        Options($"redis://{redis.Address}/test", process) with { RedisPassword = redis.Password };
}
