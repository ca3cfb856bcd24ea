using Skein.ParameterServer.Client;
using Skein.ParameterServer.Optimizers;
using Skein.ParameterServer.Tables;

namespace Skein.ParameterServer.Tests.Shards;

/// <summary>How shards weight and clip the pushes of a global batch, against values computed by hand.</summary>
public sealed class GlobalBatchTests
{
    // Enough to be split between two shards. A vector of ones has the norm 300.
    private const int Length = 90_000;

    private static readonly JobSettings Asynchronous = new() { Servers = 1, Workers = 2, Consistency = "async" };

    [Fact]
    public async Task Asynchronous_pushes_make_one_weighted_step_and_pulls_preview_it()
    {
        await using ServerJob job = await ServerJob.StartAsync(
            Asynchronous with { Optimizer = ServerOptimizerOptions.Parse("momentum,momentum=0.5") }, replicas: 2);
        JobWorker worker = await job.WorkerAsync(0, [0]);
        Assert.Equal(-2, Step(0, sum: 2, weight: 1));
        Assert.Equal(-5, Step(1, sum: 18, weight: 3));
        Assert.Equal(-5 - (2.5 + 1), Step(2, sum: 1, weight: 1));
        await job.Shards[0].DisposeAsync();
        Assert.Equal(-5 - (2.5 + 4), Step(3, sum: 7, weight: 1));

        float Step(long clock, float sum, double weight) => PushPull(worker, CreatePart(worker, clock, [sum]) with { Weight = weight })[0];
    }

    [Theory]
    [InlineData(1)]
    [InlineData(4)]
    [Trait("Tier", "Full")]
    public async Task Momentum_stays_stable_on_many_workers(int slowdown)
    {
        // On the loss w² / 2, a delay of one whole step makes this momentum diverge at any rate above 0.1.
        const double Rate = 0.2;
        await using ServerJob job = await ServerJob.StartAsync(
            Asynchronous with { Workers = 6, Optimizer = ServerOptimizerOptions.Parse("momentum") });
        JobWorker[] workers = await Task.WhenAll(Enumerable.Range(0, 6).Select(rank => job.WorkerAsync(rank, [1])));
        for (int round = 0; round < 200; round++)
        {
            foreach (JobWorker worker in workers.Skip(round % slowdown == 0 ? 0 : 1))
            {
                PushPull(worker, CreatePart(worker, round, worker.Values) with { LearningRate = Rate });
            }
        }

        Assert.All(workers, static worker => Assert.Equal(0, worker.Values[0], 1e-3));
    }

    [Fact]
    public async Task Staleness_is_weighted_in_optimizer_steps()
    {
        await using ServerJob job = await ServerJob.StartAsync(Asynchronous with { StalenessWeighting = "inverse" });
        JobWorker fast = await job.WorkerAsync(0, [0]);
        JobWorker slow = await job.WorkerAsync(1, [0]);
        slow.Pull(0);
        for (int clock = 0; clock < 5; clock++) PushPull(fast, CreatePart(fast, clock, [1]));
        // The third step is the mean of 1 and of 10, which is two steps old.
        Assert.Equal(-2 - ((1 + 5) / 2f), PushPull(slow, CreatePart(slow, 0, [10]))[0], 1e-6);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task An_incomplete_batch_is_applied_when_the_last_worker_leaves()
    {
        await using ServerJob job = await ServerJob.StartAsync(Asynchronous);
        var table = new TableSpec("t", 2, 1, 0, 0);
        JobWorker first = await job.WorkerAsync(0, [0], table);
        JobWorker second = await job.WorkerAsync(1, [0], table);
        PushPull(first, CreatePart(first, 0, [2]) with { Rows = [new RowGradients(0, [1], [3])] });
        first.Client.Leave();
        second.Client.Leave();
        var row = new float[1];
        second.Client.PullRows(0, [1], row);
        second.Pull(-1);
        Assert.Equal((-2f, -3f), (second.Values[0], row[0]));
    }

    [Theory]
    [InlineData("bsp")]
    [InlineData("async")]
    [Trait("Tier", "Full")]
    public async Task The_mean_is_clipped_by_its_norm_over_all_shards_also_after_a_failover(string consistency)
    {
        await using ServerJob job = await ServerJob.StartAsync(Asynchronous with { Servers = 2, Consistency = consistency }, replicas: 2);
        JobWorker[] workers = [await job.WorkerAsync(0, new float[Length]), await job.WorkerAsync(1, new float[Length])];
        for (int clock = 0; clock < 3; clock++)
        {
            if (clock == 2) await job.Shards[0].DisposeAsync();
            // Clipped separately, these would cancel.
            await Task.WhenAll(PushAsync(workers[0], clock, 5), PushAsync(workers[1], clock, -3));
        }

        workers[0].Pull(-1);
        Assert.Equal(-1.5, workers[0].Values.Min(), 1e-5);
        Assert.Equal(-1.5, workers[0].Values.Max(), 1e-5);

        static Task PushAsync(JobWorker worker, long clock, float value) =>
            Task.Run(() => PushPull(worker, CreatePart(worker, clock, [.. Enumerable.Repeat(value, Length)]) with { MaxNorm = 150 }));
    }

    [Theory]
    [InlineData("bsp")]
    [InlineData("async")]
    public async Task Values_are_clipped_first_and_rows_count_in_the_norm(string consistency)
    {
        await using ServerJob job = await ServerJob.StartAsync(Asynchronous with { Workers = 1, Consistency = consistency });
        JobWorker worker = await job.WorkerAsync(0, [0], new TableSpec("t", 2, 1, 0, 0));
        StepPush push = CreatePart(worker, 0, [3]) with { Rows = [new RowGradients(0, [1], [-9])], MaxValue = 4, MaxNorm = 1 };
        Assert.Equal(-0.6, PushPull(worker, push)[0], 1e-6);
        var row = new float[1];
        worker.Client.PullRows(0, [1], row);
        Assert.Equal(0.8, row[0], 1e-6);
    }

    [Fact]
    public async Task Synchronous_workers_must_clip_alike()
    {
        await using ServerJob job = await ServerJob.StartAsync(Asynchronous with { Consistency = "bsp" });
        JobWorker first = await job.WorkerAsync(0, [0]);
        JobWorker second = await job.WorkerAsync(1, [0]);
        first.Client.Push(CreatePart(first, 0, [1]) with { MaxNorm = 1 });
        var error = Assert.Throws<ParameterServerException>(() => second.Client.Push(CreatePart(second, 0, [1])));
        Assert.Contains("worker 1 clips gradients differently", error.Message, StringComparison.Ordinal);
    }

    private static StepPush CreatePart(JobWorker worker, long clock, float[] gradient) =>
        worker.Prepare(clock, gradient, rate: 1, loss: 0, work: null, rows: []) with { IsPartOfBatch = true, Weight = 1 };

    private static float[] PushPull(JobWorker worker, StepPush push)
    {
        worker.Client.PushPull(push, worker.ValueMemory);
        return worker.Values;
    }
}
