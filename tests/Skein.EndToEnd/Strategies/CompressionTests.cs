using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary>Training with fewer bytes, over real processes and sockets.</summary>
public sealed class CompressionTests(TrainingRuns runs) : IDisposable
{
    private const string OverSockets = "--transport tcp --algorithm ring";
    private static readonly string[] Sixty = ["digits", "--workers", "3", "--batch-size", "48", "--max-steps", "60"];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-compression-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("fp16", 1.95, 2.01)]
    [InlineData("int8", 3.8, 4)]
    [InlineData("qsgd:4", 7, 15)]
    [InlineData("topk:0.05", 15, 20)]
    [InlineData("powersgd:2", 11, 13)]
    [InlineData("signsgd", 28, 32)]
    [InlineData("topk:0.05;bias=none", 12, 20)]
    public async Task As_many_times_fewer_bytes_leave_a_worker_and_it_learns_as_much(string method, double atLeast, double atMost)
    {
        JsonElement plain = await TrainAsync();
        JsonElement job = await TrainAsync("--compression", method);
        Assert.Equal(method, job.GetProperty("compression").GetString());
        double ratio = job.GetProperty("compression_ratio").GetDouble();
        Assert.InRange(ratio, atLeast, atMost);
        // What the process group counted at its sockets; the flags of each bucket come on top.
        double sent = plain.GetProperty("bytes_sent_per_worker").GetDouble() / job.GetProperty("bytes_sent_per_worker").GetDouble();
        Assert.InRange(sent, ratio * 0.7, ratio * 1.02);
        Assert.InRange(job.GetProperty("compression_error").GetDouble(), 1e-5, 1);
        Assert.InRange(job.GetProperty("compression_seconds").GetDouble(), 1e-6, job.GetProperty("communication_seconds").GetDouble());
        Assert.Equal(0, job.GetProperty("skipped_steps").GetInt64());
        Assert.InRange(job.GetProperty("test_accuracy").GetDouble(), plain.GetProperty("test_accuracy").GetDouble() - 0.15, 1);
    }

    [Theory]
    [InlineData("qsgd:4", "--transport shm")]
    [InlineData("topk:0.05", OverSockets)]
    [InlineData("powersgd:2", OverSockets)]
    public async Task The_same_seed_gives_the_same_parameters_to_the_last_bit(string method, string transport)
    {
        string[] arguments = [.. Sixty, .. transport.Split(' '), "--compression", method];
        Assert.Equal((await runs.OnceAsync(arguments)).Checksum(), (await runs.AgainAsync(arguments)).Checksum());
    }

    [Fact]
    public async Task Without_compression_its_fields_are_null()
    {
        JsonElement job = await TrainAsync("--compression", "none");
        Assert.Equal("none", job.GetProperty("compression").GetString());
        foreach (string field in new[] { "compression_ratio", "compression_seconds", "compression_error", "skipped_steps" })
        {
            Assert.Equal(JsonValueKind.Null, job.GetProperty(field).ValueKind);
        }
    }

    [Fact]
    [Trait("Tier", "Quick")]
    public async Task Workers_that_meet_after_every_step_train_as_data_parallel_ones()
    {
        // The mean of the parameters after a plain step from the same point is a plain step by the mean gradient.
        JsonElement together = await TrainAsync("--optimizer", "sgd");
        JsonElement meeting = await TrainAsync("--optimizer", "sgd", "--strategy", "local-sgd", "--local-steps", "1");
        Assert.Equal(together.GetProperty("test_loss").GetDouble(), meeting.GetProperty("test_loss").GetDouble(), 1e-4);
        Assert.Equal("local-sgd", meeting.GetProperty("strategy").GetString());
    }

    [Fact]
    public async Task Workers_that_meet_seldom_send_as_many_times_less()
    {
        JsonElement together = await TrainAsync();
        JsonElement seldom = await TrainAsync("--strategy", "local-sgd", "--local-steps", "20");
        JsonElement diloco = await TrainAsync(
            "--strategy", "local-sgd", "--local-steps", "20", "--outer", "diloco", "--optimizer", "adamw", "--learning-rate", "0.003",
            "--compression", "int8");
        double sent = together.GetProperty("bytes_sent_per_worker").GetDouble();
        // The workers begin equal, so only digests of the parameters travel at the start.
        Assert.InRange(sent / seldom.GetProperty("bytes_sent_per_worker").GetDouble(), 19.5, 20);
        Assert.InRange(sent / diloco.GetProperty("bytes_sent_per_worker").GetDouble(), 70, 80);
        foreach (JsonElement job in new[] { seldom, diloco }) Assert.InRange(job.GetProperty("test_accuracy").GetDouble(), 0.8, 1);
    }

    [Fact]
    public async Task A_slow_network_takes_the_time_that_its_bandwidth_says()
    {
        string run = Path.Combine(directory, "slow");
        await using SkeinProcess process = SkeinProcess.Start(
        [
            "launch", "-n", "2", "--emulate-bandwidth", "20Mbit", "--emulate-latency", "1ms", "--",
            .. SkeinProcess.Command, "train", "digits", "--batch-size", "48", "--max-steps", "30", "--json", "--run-dir", run,
        ]);
        Assert.Equal(0, await process.ExitAsync());
        JsonElement job = TrainingResult.Parse(await File.ReadAllTextAsync(Path.Combine(run, "summary.json")));
        double expected = job.GetProperty("bytes_sent_per_worker").GetDouble() * 8 / 20e6;
        // The first bucket of tokens is free, and two steps' latencies come on top.
        Assert.InRange(job.GetProperty("communication_seconds").GetDouble(), 0.7 * expected, double.MaxValue);
        Assert.Equal("tcp", job.GetProperty("transport").GetString());
    }

    private Task<JsonElement> TrainAsync(params string[] options) => runs.OnceAsync([.. Sixty, .. OverSockets.Split(' '), .. options]);
}
