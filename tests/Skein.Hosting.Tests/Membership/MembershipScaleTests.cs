using System.Globalization;
using Skein.Collectives;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.Launching;

namespace Skein.Hosting.Tests.Membership;

/// <summary>
/// Ranks and launchers that are 40 ms from their store, in virtual time. Each test runs on the thread pool, where continuations run inline.
/// </summary>
public sealed class MembershipScaleTests(ITestOutputHelper output)
{
    // OwnStoreTests counts them on a real process group.
    private const int RequestsToCreateGroup = 3;

    [Theory]
    [InlineData(8, 4, false)]
    [InlineData(8, 4, true)]
    [InlineData(128, 8, false, Traits = ["Tier", "Full"])]
    [InlineData(128, 8, true, Traits = ["Tier", "Full"])]
    [InlineData(1024, 1, false, Traits = ["Tier", "Full", "Duration", "Long"])]
    [InlineData(1024, 1, true, Traits = ["Tier", "Full", "Duration", "Long"])]
    public Task A_start_and_a_regroup_take_few_requests_and_two_seconds(int nodes, int ranksPerNode, bool isElastic) => Task.Run(() =>
    {
        int ranks = nodes * ranksPerNode;
        var cluster = new VirtualCluster(nodes, ranksPerNode, isElastic ? new ElasticSize(1, ranks) : null);
        // A small job beats ten times a second, so there a long wait would only count heartbeats.
        Check("start", cluster.Start(spread: ranks / 1024.0), maxRequests: 20, rosters: 1);
        if (!isElastic) return;
        cluster.Kill(0);
        Check("regroup", cluster.Settle(ranks - 1), maxRequests: 35, rosters: 2);
        int rack = Math.Max(12, ranks / 8);
        for (int worker = 1; worker <= rack; worker++) cluster.Kill(worker);
        Check("regroup without a rack", cluster.Settle(ranks - 1 - rack), maxRequests: 35, rosters: 2);

        void Check(string what, double seconds, int maxRequests, int rosters)
        {
            VirtualProcess[] all = [.. cluster.Workers.Select(static w => w.Process), .. cluster.Nodes.Select(static n => n.Process)];
            long[] requests = [.. all[..ranks].Select(static process => process.Requests + RequestsToCreateGroup)];
            long launcherRequests = all[ranks..].Max(static process => process.Requests);
            long bytes = all.Sum(static process => process.Bytes);
            output.WriteLine($"{what}: {seconds:0.00} s, {requests.Average():0.0} requests a rank (at most {requests.Max()}), "
                + $"at most {launcherRequests} a launcher, {bytes / 1e6:0.0} MB");
            Assert.InRange(seconds, 0, 2);
            Assert.InRange(requests.Max(), 0, maxRequests);
            Assert.InRange(launcherRequests, 0, 20);
            Assert.InRange(bytes / ranks, 0, 5000 + (rosters * ((15 * ranks) + (15 * nodes))));
            foreach (VirtualProcess process in all) process.Requests = process.Bytes = 0;
        }
    });

    /// <summary>FAULT_TEST_SEED sets the first seed, and FAULT_TEST_CASES the number of seeds.</summary>
    [Theory]
    [InlineData(8, 2, 1)]
    [InlineData(8, 4, 10, Traits = ["Tier", "Full"])]
    [InlineData(128, 8, 1, Traits = ["Tier", "Full", "Duration", "Long"])]
    public Task All_workers_regroup_after_seeded_faults(int nodes, int ranksPerNode, int seeds) => Task.Run(() =>
    {
        foreach (int seed in Enumerable.Range(Read("FAULT_TEST_SEED") ?? 1, Read("FAULT_TEST_CASES") ?? seeds))
        {
            output.WriteLine($"FAULT_TEST_SEED={seed}");
            output.WriteLine(string.Join('\n', InjectFaults(nodes, ranksPerNode, seed)));
        }

        static int? Read(string name) =>
            Environment.GetEnvironmentVariable(name) is { } text ? int.Parse(text, CultureInfo.InvariantCulture) : null;
    });

    [Fact]
    public Task A_seed_replays() => Task.Run(static () => Assert.Equal(InjectFaults(8, 1, seed: 7), InjectFaults(8, 1, seed: 7)));

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Tier", "Full")]
    public Task Another_rank_takes_over_from_a_lost_decider(bool freezes) => Task.Run(() =>
    {
        var cluster = new VirtualCluster(8, 4, new ElasticSize(1, 32));
        cluster.Start();
        // So many that no survivor takes itself for the last.
        foreach (int node in (int[])[5, 6, 7]) cluster.PowerOff(node);
        cluster.Kill(0);
        Assert.True(cluster.Time.RunUntil(() => cluster.Decider is not null, seconds: 2));

        if (freezes) cluster.Freeze(cluster.Decider!.Value, seconds: 10);
        else cluster.Kill(cluster.Decider!.Value);

        Assert.InRange(cluster.Settle(18), 0, 5);
        if (freezes) cluster.Settle(19);
    });

    [Fact]
    public Task Spares_wait_beyond_the_timeout_while_the_job_trains_and_all_give_up_when_it_falls_silent() => Task.Run(static () =>
    {
        var cluster = new VirtualCluster(4, 4, new ElasticSize(8, 8), timeout: 3);
        for (int node = 0; node < 4; node++) cluster.StartNode(node);
        cluster.Time.Run(10);
        cluster.Settle(8);
        Assert.Equal(0, cluster.Latest);

        for (int worker = 0; worker < 8; worker++) cluster.Freeze(worker, seconds: 100);
        cluster.Time.Run(6);

        Assert.All(cluster.Workers[8..], static spare => Assert.Contains("missing: process 0, 1", spare.Joining!.Exception?.Message));
    });

    [Fact]
    public Task Too_few_survivors_regroup_once_any_of_them_has_to_save() => Task.Run(static () =>
    {
        var cluster = new VirtualCluster(4, 4, new ElasticSize(16, 16));
        cluster.Start();
        cluster.Kill(15);
        cluster.Time.Run(3);
        Assert.Equal(0, cluster.Latest);

        cluster.Workers[cluster.Decider == 1 ? 2 : 1].Stopping.Cancel();

        Assert.InRange(cluster.Settle(15), 0, 1);
    });

    [Fact]
    public Task Ranks_that_give_up_and_return_to_save_meet_at_their_new_addresses() => Task.Run(static () =>
    {
        for (double lag = 0; lag < 1; lag += 0.05)
        {
            var time = new VirtualTime();
            var store = new VirtualStore(time);
            _ = Roster.ReportEndedAsync(store.Connect(new VirtualProcess(time)), "job", 2, restarts: 0);
            Task<Generation> first = JoinAsync(store, new VirtualProcess(time), rank: 0);
            time.Run(lag);
            Task<Generation> second = JoinAsync(store, new VirtualProcess(time), rank: 1);
            time.Run(6);
            Assert.Equal(ResultOf(first).Addresses, ResultOf(second).Addresses);
        }

        static async Task<Generation> JoinAsync(VirtualStore store, VirtualProcess process, int rank)
        {
            var timeout = TimeSpan.FromSeconds(2);
            var options = new ProcessGroupOptions { Rank = rank, WorldSize = 3, JobId = "job", Elastic = new(3, 3) };
            options = options with { Timeout = timeout, Clock = process };
            Store connection = store.Connect(process);
            var heartbeat = new Heartbeat(connection, "job", rank, timeout, process);
            try
            {
                return await new ElasticRendezvous(connection, options, new("host", "::1", 10 + rank), heartbeat).JoinAsync(default);
            }
            catch (CollectiveTimeoutException)
            {
                options = options with { AcceptFewerRanks = new CancellationToken(canceled: true) };
                return await new ElasticRendezvous(connection, options, new("host", "::1", 20 + rank), heartbeat).JoinAsync(default);
            }
        }
    });

    [Theory]
    [InlineData(20)]
    [InlineData(1024, Traits = ["Tier", "Full"])]
    public Task Launchers_keep_a_healthy_job_and_all_name_a_silent_node(int nodes) => Task.Run(() =>
    {
        var cluster = new VirtualCluster(nodes, 1, size: null);
        cluster.Start();
        Task<LaunchOutcome>[] failures = [.. cluster.Nodes[..^1].Select(static node => node.Rendezvous!.Failure)];
        cluster.Time.Run(25);
        Assert.DoesNotContain(failures, static failure => failure.IsCompleted);
        Assert.All(cluster.Nodes[1..], static node => Assert.InRange(node.Process.Requests, 0, 2 * 26));

        cluster.PowerOff(nodes - 1);
        cluster.Time.Run(23);

        Assert.All(failures, failure => Assert.EndsWith($"node {nodes - 1} has been silent for 20 s", ResultOf(failure).Failure));
    });

    [Theory]
    [InlineData("slow launchers", true)]
    [InlineData("slow store", true)]
    [InlineData("killed nodes", false)]
    [InlineData("cancellation", false)]
    public Task A_preempted_node_leaves_alone_if_enough_workers_live(string circumstance, bool leaves) => Task.Run(() =>
    {
        var cluster = new VirtualCluster(4, 2, new ElasticSize(4, 8));
        cluster.Start();
        foreach (int node in (int[])[1, 2])
        {
            if (circumstance == "slow launchers") cluster.Nodes[node].Process.Freeze(seconds: 10);
            if (circumstance == "killed nodes") cluster.PowerOff(node);
            if (circumstance == "cancellation") cluster.Time.After(0.8, () => _ = cluster.PreemptAsync(node));
        }

        if (circumstance == "slow store") cluster.Nodes[3].Process.RoundTrip = 0.5;
        Task<bool> leaving = cluster.PreemptAsync(3);
        cluster.Time.RunUntil(() => leaving.IsCompleted, seconds: 8);

        Assert.Equal(leaves, ResultOf(leaving));
    });

    [Fact]
    public Task The_store_goes_to_a_late_launcher_and_not_to_a_frozen_one() => Task.Run(static () =>
    {
        var cluster = new VirtualCluster(3, 2, new ElasticSize(2, 6));
        cluster.Start();
        cluster.Nodes[1].Process.Freeze(seconds: 10);
        cluster.Nodes[2].Process.Freeze(seconds: 2.6);
        cluster.Time.Run(1);

        var departure = new NodeDeparture(cluster.Nodes[0].Rendezvous!, cluster.Nodes[0].Options);
        Task<int?> successor = departure.FindSuccessorAsync(CancellationToken.None);
        cluster.Time.RunUntil(() => successor.IsCompleted, seconds: 5);

        Assert.Equal(2, ResultOf(successor));
    });

    private static T ResultOf<T>(Task<T> task)
    {
        Assert.True(task.IsCompleted);
        return task.Result;
    }

    private static List<string> InjectFaults(int nodes, int ranksPerNode, int seed)
    {
        int ranks = nodes * ranksPerNode;
        var random = new Random(seed);
        var cluster = new VirtualCluster(nodes, ranksPerNode, new ElasticSize(ranks / 4, ranks));
        cluster.Start(spread: 2 * random.NextDouble());
        foreach (VirtualCluster.Worker worker in cluster.Workers) worker.Process.RoundTrip *= 0.5 + random.NextDouble();

        // The faults overlap, so that most of them hit a regroup.
        List<int> lostNodes = [];
        Action[] faults = [Kill, Kill, Freeze, Freeze, LoseRack];
        random.Shuffle(faults);
        foreach (Action fault in faults)
        {
            fault();
            cluster.Time.RunUntil(() => cluster.Decider is not null && random.Next(20) == 0, seconds: 3 * random.NextDouble());
        }

        cluster.Settle(ranks - (lostNodes.Count * ranksPerNode));
        Task<bool> leaving = cluster.PreemptAsync(nodes - 1);
        cluster.Time.RunUntil(() => leaving.IsCompleted, seconds: 2);
        Assert.True(ResultOf(leaving));
        cluster.PowerOff(nodes - 1);
        foreach (int node in lostNodes.Append(nodes - 1)) cluster.Time.After(random.NextDouble(), () => cluster.StartNode(node));
        cluster.Settle(ranks);
        Assert.DoesNotContain(cluster.Nodes, static node => node.Rendezvous!.Failure.IsCompleted);
        return cluster.History;

        int ChooseVictim(string fault)
        {
            int victim = cluster.Decider ?? (random.Next(3) == 0 ? 0 : random.Next(ranks));
            while (cluster.Workers[victim].Process is not { IsDead: false, IsFrozen: false }) victim = random.Next(ranks);
            cluster.Note($"{fault} {(victim == cluster.Decider ? "decider" : "worker")} {victim}");
            return victim;
        }

        void Kill()
        {
            int victim = ChooseVictim("kill");
            cluster.Kill(victim);
            cluster.Nodes[victim / ranksPerNode].Process.After(3 * random.NextDouble(), () => cluster.Restart(victim));
        }

        void Freeze() => cluster.Freeze(ChooseVictim("freeze"), seconds: 8 * random.NextDouble());

        // Node 0 hosts the store, and the last node is preempted later.
        void LoseRack()
        {
            int length = Math.Min(16, 3 * nodes / 8);
            lostNodes.AddRange(Enumerable.Range(random.Next(1, nodes - length), length));
            cluster.Note($"lose nodes {lostNodes[0]} to {lostNodes[^1]}");
            lostNodes.ForEach(cluster.PowerOff);
        }
    }
}
