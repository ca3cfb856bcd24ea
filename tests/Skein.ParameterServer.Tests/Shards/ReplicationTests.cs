using System.Runtime.InteropServices;
using Skein.ParameterServer.Client;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Optimizers;
using Skein.ParameterServer.Placement;
using Skein.ParameterServer.Tables;
using Skein.TestKit;

namespace Skein.ParameterServer.Tests.Shards;

/// <summary>Backups that take over: nothing acknowledged is lost, and nothing is applied twice.</summary>
public sealed class ReplicationTests
{
    [Theory]
    [InlineData("bsp", "adam")]
    [InlineData("async", "momentum")]
    [InlineData("ssp:1", "adagrad")]
    [Trait("Tier", "Full")]
    public async Task A_lost_primary_is_replaced_and_the_parameters_are_those_of_an_undisturbed_run(string consistency, string optimizer)
    {
        float[] initial = Numbers.Random(3, 70_000);
        float[] undisturbed = await TrainAsync(lose: null);
        Assert.Equal(undisturbed, await TrainAsync(lose: 0));
        Assert.Equal(undisturbed, await TrainAsync(lose: 3)); // shard 1's backup: its primary goes on alone
        if (consistency == "bsp") Assert.Equal(undisturbed, await TrainAsync(lose: 0, encrypts: true));

        async Task<float[]> TrainAsync(int? lose, bool encrypts = false)
        {
            var settings = new JobSettings
            {
                Servers = 2,
                Workers = 1,
                Consistency = consistency,
                Optimizer = ServerOptimizerOptions.Parse(optimizer),
            };
            await using ServerJob job = await ServerJob.StartAsync(settings, replicas: 2, encrypts);
            JobWorker worker = await job.WorkerAsync(0, initial);
            worker.Pull(0);
            for (int clock = 0; clock < 12; clock++)
            {
                if (clock == 5 && lose is { } server) await job.Shards[server].DisposeAsync();
                worker.PushPull(clock, Numbers.Random(100 + clock, initial.Length), 0.01);
            }

            if (lose == 0) Assert.Equal(1, worker.Coordinator.View.Shards[0].Generation);
            return worker.Values;
        }
    }

    [Theory]
    [InlineData(1, "none")]
    [InlineData(2, "none")]
    [InlineData(2, "half")]
    [Trait("Tier", "Full")]
    public async Task What_is_sent_ahead_counts_once_and_only_with_the_push_that_names_it(int replicas, string compression)
    {
        const int Length = 70_000;
        var settings = new JobSettings { Servers = 2, Workers = 1, Compression = compression };
        await using ServerJob job = await ServerJob.StartAsync(settings, replicas);
        JobWorker worker = await job.WorkerAsync(0, new float[Length]);
        float[] ones = [.. Enumerable.Repeat(1f, Length)], twos = [.. Enumerable.Repeat(2f, Length)];
        worker.PushAhead([.. Enumerable.Repeat(float.NaN, Length)]);
        worker.PushPull(0, ones);
        Assert.All(worker.Values, static value => Assert.Equal(-1, value));

        long before = worker.Client.BytesSent;
        worker.PushAhead(twos);
        worker.PushPullSent(1);
        Assert.All(worker.Values, static value => Assert.Equal(-3, value));
        int bytes = Length * (compression == "none" ? sizeof(float) : sizeof(ushort));
        Assert.InRange(worker.Client.BytesSent - before, bytes, bytes + 1000);

        if (replicas == 1) return;
        worker.PushAhead(twos);
        await job.Shards[0].DisposeAsync();
        worker.PushPullSent(2);
        Assert.All(worker.Values, static value => Assert.Equal(-5, value));
    }

    [Fact]
    public async Task Rows_that_are_asked_for_with_a_push_have_it_in_them_also_from_a_backup()
    {
        await using ServerJob job = await ServerJob.StartAsync(new JobSettings { Servers = 2, Workers = 1 }, replicas: 2);
        JobWorker worker = await job.WorkerAsync(0, new float[70_000], new TableSpec("other", 5, 1, 1, 0), new TableSpec("t", 20, 2, 0, 0));
        long[] ids = [7, 3, 19, 4];
        for (int clock = 0; clock < 3; clock++)
        {
            if (clock == 2) await job.Shards[0].DisposeAsync();
            var rows = new RowPull(1, [3, 0, .. ids], new float[12]);
            worker.PushPull(clock, Numbers.Random(clock, 70_000), new RowGradients(1, ids, [1, 2, 3, 4, 5, 6, 7, 8]), rows);
            float[] sums = [3, 4, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
            Assert.Equal(sums.Select(sum => -(clock + 1) * sum), rows.Rows);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_backup_has_the_same_sums_of_several_workers()
    {
        float[] initial = Numbers.Random(3, 300_000);
        float[] undisturbed = await TrainAsync(lose: false);
        Assert.Equal(undisturbed, await TrainAsync(lose: true));

        async Task<float[]> TrainAsync(bool lose)
        {
            await using ServerJob job = await ServerJob.StartAsync(new JobSettings { Servers = 1, Workers = 3 }, replicas: 2);
            JobWorker[] workers = [.. await Task.WhenAll(Enumerable.Range(0, 3).Select(rank => job.WorkerAsync(rank, initial)))];
            for (int clock = 0; clock < 8; clock++)
            {
                // Half-way the primary has one of the three gradients of a step.
                if (clock == 4) workers[0].Push(clock, Gradient(clock, 0));
                if (clock == 4 && lose) await job.Shards[0].DisposeAsync();
                await Task.WhenAll(workers.Index().Select(worker => Task.Run(() =>
                    clock == 4 && worker.Index == 0 ? worker.Item.Pull(clock + 1) : worker.Item.PushPull(
                        clock, Gradient(clock, worker.Index)))));
            }

            return workers[2].Values;
        }

        float[] Gradient(int clock, int rank) => Numbers.Random((clock * 3) + rank, initial.Length);
    }

    [Fact]
    public async Task A_worker_whose_initial_values_come_second_is_answered_though_the_backup_gets_nothing_new()
    {
        await using ServerJob job = await ServerJob.StartAsync(new JobSettings { Servers = 1, Workers = 2 }, replicas: 2);
        await using CoordinatorClient second = await CoordinatorClient.JoinAsync(
            "127.0.0.1", job.Coordinator.Endpoint.Port, job.Secret, new WorkerRegistration(1), ServerJob.Limit);
        using var late = ParameterServerClient.Open(second, job.Secret, [new ParameterSpec("w", 1)], [], 1, ServerJob.Limit);
        JobWorker first = await job.WorkerAsync(0, [5f]);
        late.Initialize(first.ValueMemory);
        Assert.Equal(4, late.Pull(0, first.ValueMemory).BytesReceived);
        await second.LeaveAsync();
    }

    [Fact]
    public async Task Without_a_backup_a_lost_shard_ends_the_job_naming_it()
    {
        await using ServerJob job = await ServerJob.StartAsync(new JobSettings { Servers = 2, Workers = 1 });
        JobWorker worker = await job.WorkerAsync(0, new float[70_000]);
        await job.Shards[1].DisposeAsync();
        var error = Assert.Throws<ParameterServerException>(() =>
        {
            for (int clock = 0; clock < 1000; clock++) worker.PushPull(clock, new float[70_000]);
        });
        Assert.Contains("server shard 1 (", error.Message, StringComparison.Ordinal);
        Assert.Contains("it has no replica", error.Message, StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_same_chunk_of_data_counts_once_whoever_pushes_it()
    {
        await using ServerJob job =
            await ServerJob.StartAsync(new JobSettings { Servers = 2, Workers = 2, Consistency = "async", Elastic = true });
        JobWorker first = await job.WorkerAsync(0, new float[70_000]), second = await job.WorkerAsync(1, new float[70_000]);
        float[] ones = [.. Enumerable.Repeat(1f, 70_000)];
        first.Push(0, ones, work: (0, 7));
        second.Push(0, ones, work: (0, 7));
        second.Push(1, ones, work: (1, 7));
        second.Pull(2);
        Assert.Equal(-2, second.Values[0]);
        Assert.Equal(-2, second.Values[^1]);
    }

    [Fact]
    public async Task A_worker_that_joins_later_begins_at_the_slowest_ones_clock()
    {
        await using ServerJob job =
            await ServerJob.StartAsync(new JobSettings { Servers = 1, Workers = 1, Consistency = "ssp:1", Elastic = true });
        JobWorker first = await job.WorkerAsync(0, [0f]);
        for (int clock = 0; clock < 3; clock++) first.PushPull(clock, [1f]);
        JobWorker late = await job.WorkerAsync(WorkerRegistration.Extra, [9f]);
        Assert.Equal(3, late.Client.StartClock);
        late.Pull(3);
        Assert.Equal(-3, late.Values[0]);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Other_servers_and_their_backups_go_on_with_what_a_worker_has_read_of_them()
    {
        var table = new TableSpec("rows", 100, 3, 0.1f, 5);
        var settings = new JobSettings { Servers = 2, Workers = 1, Optimizer = ServerOptimizerOptions.Parse("adam") };
        float[] initial = Numbers.Random(3, 70_000), mean = Pinned(initial.Length), meanSquare = Pinned(initial.Length);
        float[] whole;
        await using (ServerJob job = await ServerJob.StartAsync(settings)) whole = Train(await job.WorkerAsync(0, initial, table), 0, 10);

        float[] half;
        long[] updates;
        UpdatedRows[] rows;
        await using (ServerJob job = await ServerJob.StartAsync(settings))
        {
            JobWorker worker = await job.WorkerAsync(0, initial, table);
            Train(worker, 0, 5);
            half = [.. worker.Values];
            updates = worker.Client.PullState(0, Memory(mean));
            Assert.Equal(updates, worker.Client.PullState(1, Memory(meanSquare)));
            rows = [.. worker.Client.PullUpdatedRows(0, 2)];
            var error = Assert.Throws<ParameterServerException>(() => worker.Client.PullState(2, Memory(mean)));
            MessageAssert.Names("worker 0…state", error.Message);
        }

        Assert.Equal([5L], updates);
        await using (ServerJob job = await ServerJob.StartAsync(settings with { Servers = 3 }, replicas: 2))
        {
            JobWorker worker = await job.WorkerAsync(0, half, table);
            worker.Client.PushState(0, Memory(mean), updates);
            worker.Client.PushState(1, Memory(meanSquare), updates);
            foreach (UpdatedRows piece in rows) worker.Client.PushUpdatedRows(0, piece);
            await job.Shards[0].DisposeAsync();
            Assert.Equal(whole, Train(worker, 5, 10));
        }

        static float[] Train(JobWorker worker, int from, int to)
        {
            for (int step = from; step < to; step++)
            {
                long[] ids = [step % 4, 50 + step];
                worker.Push(
                    step - from, Numbers.Random(step, worker.Values.Length), 0.01, null, new RowGradients(0, ids, Numbers.Random(step, 6)));
            }

            worker.Pull(-1);
            var rows = new float[300];
            worker.Client.PullRows(0, [.. Enumerable.Range(0, 100).Select(id => (long)id)], rows);
            return [.. worker.Values, .. rows];
        }

        static float[] Pinned(int length) => GC.AllocateArray<float>(length, pinned: true);

        static ParameterMemory[] Memory(float[] pinned) =>
            [new ParameterMemory(Marshal.UnsafeAddrOfPinnedArrayElement(pinned, 0), pinned.Length)];
    }
}
