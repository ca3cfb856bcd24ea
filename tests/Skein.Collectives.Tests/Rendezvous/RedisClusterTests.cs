using System.Net;
using System.Net.Sockets;
using System.Text;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.TestKit;
using StackExchange.Redis;

namespace Skein.Collectives.Tests.Rendezvous;

/// <summary>The store's contract, and a whole job, on a Redis Cluster of three real servers.</summary>
[Trait("Tier", "Full")]
public sealed class RedisClusterTests(RedisClusterTests.Cluster cluster) : StoreContract, IClassFixture<RedisClusterTests.Cluster>
{
    private static readonly TimeSpan Patience = TimeSpan.FromMinutes(1);
    private readonly string job = Guid.NewGuid().ToString("N");

    [Fact]
    public async Task A_job_ends_cleanly_and_leaves_no_keys_on_any_node()
    {
        float[] sums = await Task.WhenAll(Enumerable.Range(0, 3).Select(rank => Task.Run(async () =>
        {
            await using ProcessGroup group = await ProcessGroup.InitializeAsync(new ProcessGroupOptions
            {
                Rank = rank,
                WorldSize = 3,
                JobId = job,
                RedisStore = cluster.Url,
                Secret = JobSecret.FromHex("000102030405060708090a0b0c0d0e0f"),
                Transport = TransportKind.Tcp,
                Timeout = Patience,
            });
            float[] buffer = [rank + 1];
            group.AllReduce(buffer.AsSpan());
            return buffer[0];
        })));
        Assert.Equal([6f, 6f, 6f], sums);
        Assert.All(await KeysPerNodeAsync(), static count => Assert.Equal(0, count));
    }

    [Fact]
    public async Task Keys_on_all_nodes_are_read_and_removed_together()
    {
        await using RedisStore store = await RedisStore.ConnectAsync(cluster.Url, job, Patience);
        string[] keys = [.. Enumerable.Range(0, 100).Select(static number => $"{number}")];
        await Task.WhenAll(keys.Select((key, number) => store.AddAsync(key, number)));
        Assert.DoesNotContain(0, await KeysPerNodeAsync());
        Assert.Equal(keys.AsEnumerable<string?>(), await store.ReadAllAsync(keys, default));
        await store.RemoveLocalKeysAsync();
        Assert.All(await KeysPerNodeAsync(), static count => Assert.Equal(0, count));
    }

    protected override async Task<(Store First, Store Second)> OpenAsync()
    {
        cluster.Nodes[0].SkipIfMissing();
        return (await RedisStore.ConnectAsync(cluster.Url, job, Patience), await RedisStore.ConnectAsync(cluster.Url, job, Patience));
    }

    private async Task<int[]> KeysPerNodeAsync()
    {
        await using ConnectionMultiplexer redis = await ConnectionMultiplexer.ConnectAsync(cluster.Nodes[0].Configuration);
        return [.. cluster.Nodes.Select(node => redis.GetServer(node.Address).Keys(pattern: $"skein:{job}:*").Count())];
    }

    /// <summary>Three primaries, each with a third of the hash slots.</summary>
    public sealed class Cluster : IAsyncLifetime
    {
        private const int Slots = 16_384;
        private readonly int[] busPorts = LoopbackPorts.Free(3);

        public Cluster() => Nodes =
        [
            .. busPorts.Select(static bus => new RedisServer
            {
                Password = "cluster-password",
                Settings = port => $"port {port}\ncluster-enabled yes\ncluster-port {bus}\ncluster-announce-ip 127.0.0.1\n",
            }),
        ];

        public RedisServer[] Nodes { get; }

        public string Url => $"redis://:{Nodes[0].Password}@{Nodes[0].Address}";

        public async ValueTask InitializeAsync()
        {
            foreach (RedisServer node in Nodes) await node.InitializeAsync();
            if (Nodes[0].IsMissing) return;
            for (int i = 0; i < Nodes.Length; i++)
            {
                await RunAsync(Nodes[i], "ADDSLOTSRANGE", Slots * i / 3, (Slots * (i + 1) / 3) - 1);
                await RunAsync(Nodes[i], "SET-CONFIG-EPOCH", i + 1);
            }

            for (int i = 0; i < Nodes.Length; i++)
            {
                int next = (i + 1) % Nodes.Length;
                await RunAsync(Nodes[i], "MEET", "127.0.0.1", Nodes[next].Address.Split(':')[1], busPorts[next]);
            }

            using var limit = new CancellationTokenSource(Patience);
            foreach (RedisServer node in Nodes)
            {
                while (!(await RunAsync(node, "INFO")).Contains("cluster_state:ok")) await Task.Delay(200, limit.Token);
            }
        }

        public async ValueTask DisposeAsync()
        {
            foreach (RedisServer node in Nodes) await node.DisposeAsync();
        }

        // A plain socket, because the client library would route commands through a cluster that is not up yet.
        private static async Task<string> RunAsync(RedisServer node, params object[] command)
        {
            using var client = new TcpClient();
            await client.ConnectAsync(IPEndPoint.Parse(node.Address));
            using var reader = new StreamReader(client.GetStream());
            string request = $"AUTH {node.Password}\r\nCLUSTER {string.Join(' ', command)}\r\nQUIT\r\n";
            await client.GetStream().WriteAsync(Encoding.ASCII.GetBytes(request));
            string reply = await reader.ReadToEndAsync().WaitAsync(Patience);
            Assert.DoesNotContain("-ERR", reply);
            return reply;
        }
    }
}
