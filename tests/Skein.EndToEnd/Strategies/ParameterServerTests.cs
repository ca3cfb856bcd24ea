using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary>Training with parameter servers over real processes, against data parallelism and the single process.</summary>
public sealed class ParameterServerTests(TrainingRuns runs)
{
    private const string Served = "--strategy parameter-server";
    private const string TwoOfEach = $"{Served} --workers 2 --servers 2";
    private const int Steps = 50;

    // After 50 steps of stale gradients, the accuracy ranges from about 0.7 to 0.95 between runs. Guessing gives 0.1.
    private const double StaleAccuracy = 0.3;

    [Fact]
    [Trait("Tier", "Quick")]
    public async Task Bulk_synchronous_training_sees_the_losses_of_data_parallelism()
    {
        var expected = await runs.DigitsAsync(TrainingRuns.TwoWorkers);
        var job = await runs.DigitsAsync(TwoOfEach);
        TrainingResult.AssertSameLosses(expected.Losses(), job.Losses());
        TrainingResult.AssertSameLosses(expected.Losses(), (await runs.DigitsAsync($"{Served} --workers 3")).Losses());
        Assert.Equal(job.Checksum(), (await runs.DigitsAgainAsync(TwoOfEach)).Checksum());

        Assert.Equal("parameter-server", job.GetProperty("strategy").GetString());
        Assert.Equal(2, job.GetProperty("world_size").GetInt32());
        Assert.Equal(2, job.GetProperty("servers").GetInt32());
        Assert.Equal("bsp", job.GetProperty("consistency").GetString());
        Assert.Equal("tcp", job.GetProperty("transport").GetString());
        Assert.Equal(0, job.GetProperty("mean_staleness").GetDouble());
        Assert.Equal(0, job.GetProperty("max_staleness").GetInt64());
        Assert.Equal([2 * 2 * Steps], job.Numbers<long>("staleness_histogram"));
        Assert.Equal([Steps, Steps], job.Numbers<long>("server_updates"));
        Assert.Equal(Steps, job.GetProperty("steps").GetInt64());
        Assert.Equal(JsonValueKind.Null, job.GetProperty("resumed_from_step").ValueKind);
        Assert.Equal(expected.GetProperty("test_accuracy").GetDouble(), job.GetProperty("test_accuracy").GetDouble(), 1e-9);
    }

    [Fact]
    public async Task Workers_that_push_as_one_host_see_the_losses_of_data_parallelism_and_the_servers_see_hosts()
    {
        var expected = await runs.DigitsAsync(TrainingRuns.TwoWorkers);
        var job = await runs.DigitsAsync($"{Served} --workers 4 --servers 2 --aggregate 2");
        TrainingResult.AssertSameLosses(expected.Losses(), job.Losses());
        Assert.Equal(4, job.GetProperty("world_size").GetInt32());
        Assert.Equal([2 * 2 * Steps], job.Numbers<long>("staleness_histogram")); // two hosts push to two shards
    }

    [Theory]
    [InlineData("mf")]
    [InlineData("two-tower")]
    [Trait("Duration", "Long")]
    public async Task Embeddings_on_the_servers_are_learned_alike_by_any_number_of_workers(string model)
    {
        string[] arguments = ["lecture-ratings", "--model", model, "--max-steps", $"{Steps}", "--strategy", "parameter-server"];
        var one = await runs.OnceAsync([.. arguments, "--servers", "1", "--workers", "1"]);
        var job = await runs.OnceAsync([.. arguments, "--servers", "2", "--workers", "2"]);
        TrainingResult.AssertSameLosses(one.Losses(), job.Losses());
        Assert.Equal(one.GetProperty("test_rmse").GetDouble(), job.GetProperty("test_rmse").GetDouble(), 1e-3);
        Assert.InRange(job.GetProperty("test_rmse").GetDouble(), 1.1, job.GetProperty("baseline_rmse_global_mean").GetDouble());
    }

    [Fact]
    public async Task Adam_on_the_servers_is_Adam_on_the_workers()
    {
        const string Rate = "--learning-rate 0.002";
        var expected = await runs.DigitsAsync($"{TrainingRuns.TwoWorkers} --optimizer adam {Rate}");
        var job = await runs.DigitsAsync($"{TwoOfEach} --server-optimizer adam {Rate}");
        TrainingResult.AssertSameLosses(expected.Losses(), job.Losses());
    }

    [Fact]
    public async Task A_bound_holds_though_one_worker_is_slow()
    {
        var job = await runs.DigitsAsync($"{Served} --workers 3 --consistency ssp:2 --straggler 1:3");
        Assert.Equal("ssp:2", job.GetProperty("consistency").GetString());
        Assert.InRange(job.GetProperty("max_staleness").GetInt64(), 1, 2);
        Assert.Equal(3 * (Steps + 1), job.Numbers<long>("staleness_histogram").Sum()); // every pull, the first included
        Assert.Equal([3 * Steps], job.Numbers<long>("server_updates"));
        Assert.InRange(job.GetProperty("test_accuracy").GetDouble(), StaleAccuracy, 1);
    }

    [Fact]
    public async Task Asynchronous_training_tells_how_stale_its_gradients_were()
    {
        var job = await runs.DigitsAsync($"{TwoOfEach} --consistency async --straggler 1:3");
        var histogram = job.Numbers<long>("staleness_histogram");
        Assert.Equal(2 * 2 * Steps, histogram.Sum()); // every push to every shard
        Assert.Equal(
            histogram.Index().Sum(entry => (double)entry.Index * entry.Item) / histogram.Sum(),
            job.GetProperty("mean_staleness").GetDouble(), 1e-9);
        Assert.Equal(Array.FindLastIndex(histogram, count => count > 0), job.GetProperty("max_staleness").GetInt64());
        Assert.InRange(job.GetProperty("max_staleness").GetInt64(), 1, Steps);
        Assert.Equal([2 * Steps, 2 * Steps], job.Numbers<long>("server_updates"));
        Assert.InRange(job.GetProperty("test_accuracy").GetDouble(), StaleAccuracy, 1);
    }

    [Fact]
    [Trait("Tier", "Quick")]
    public async Task One_asynchronous_worker_is_a_single_process()
    {
        var expected = await runs.DigitsAsync();
        var job = await runs.DigitsAsync($"{Served} --consistency async --servers 2");
        TrainingResult.AssertSameLosses(expected.Losses(), job.Losses());
        Assert.Equal(0, job.GetProperty("max_staleness").GetInt64());
    }

    [Fact]
    public async Task A_queue_gives_each_sample_to_one_worker()
    {
        var job = await runs.OnceAsync(
            "digits", "--strategy", "parameter-server", "--workers", "2", "--consistency", "async", "--balance", "--epochs", "2");
        Assert.Equal(2 * 30, job.GetProperty("steps").GetInt64());
        Assert.Equal([2 * 60], job.Numbers<long>("server_updates")); // two chunks in each step
        // Its own updates and those that it has missed are no more than all.
        double[] missed = job.OfSteps("update_staleness");
        Assert.Equal(job.OfSteps("own_samples").Count(static samples => samples > 0), missed.Length);
        Assert.InRange(missed.Length + missed.Sum(), 0, 2 * 60);
        Assert.Equal(2, job.GetProperty("epochs").GetInt32());
    }

    [Fact]
    public async Task A_balanced_job_counts_the_steps_of_all_workers()
    {
        var job = await runs.DigitsAsync($"{Served} --workers 2 --consistency async --balance --epochs 1 --straggler 1:30");
        Assert.Equal(30, job.GetProperty("steps").GetInt64());
        Assert.Equal([60], job.Numbers<long>("server_updates"));
    }
}
