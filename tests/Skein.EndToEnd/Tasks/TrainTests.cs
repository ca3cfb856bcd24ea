using System.Globalization;
using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary>Training over real processes, against the single process and against itself.</summary>
public sealed class TrainTests(TrainingRuns runs) : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-train-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(2, "shm", "auto")]
    [InlineData(3, "shm", "ring")]
    [InlineData(4, "shm", "halving-doubling")]
    [InlineData(2, "tcp", "ring")]
    [InlineData(3, "tcp", "tree")]
    [InlineData(4, "tcp", "hierarchical")]
    [Trait("Tier", "Quick")]
    public async Task Any_number_of_workers_sees_the_losses_of_one(int workers, string transport, string algorithm)
    {
        var single = await runs.DigitsAsync();
        var job = await runs.DigitsAsync($"--workers {workers} --transport {transport} --algorithm {algorithm}");
        Assert.Equal(workers, job.GetProperty("world_size").GetInt32());
        Assert.Equal(transport, job.GetProperty("transport").GetString());
        Assert.Equal(50, single.Losses().Length);
        TrainingResult.AssertSameLosses(single.Losses(), job.Losses());
        Assert.Equal(single.GetProperty("test_accuracy").GetDouble(), job.GetProperty("test_accuracy").GetDouble(), 0.02);
    }

    [Theory]
    [InlineData("")]
    [InlineData("--workers 3 --transport shm --algorithm ring")]
    [InlineData("--workers 2 --transport tcp --algorithm ring")]
    public async Task The_same_seed_gives_the_same_parameters_to_the_last_bit(string options)
    {
        var checksum = (await runs.DigitsAsync(options)).Checksum();
        Assert.Matches("^[0-9a-f]{64}$", checksum);
        Assert.Equal(checksum, (await runs.DigitsAgainAsync(options)).Checksum());
    }

    [Fact]
    public async Task Another_seed_gives_other_parameters() =>
        Assert.NotEqual((await runs.DigitsAsync()).Checksum(), (await runs.DigitsAsync("--seed 6")).Checksum());

    [Fact]
    [Trait("Tier", "Quick")]
    public async Task The_run_directory_holds_what_happened()
    {
        var run = Path.Combine(directory, "run");
        await using var job = SkeinProcess.Start(
            ["train", .. TrainingRuns.FiftyOfDigits, "--workers", "2", "--run-dir", run, "--where", "--planned-step", "0.5", "--json"]);
        var printed = await TrainingResult.OfAsync(job);
        Assert.Equal(run, printed.GetProperty("run_directory").GetString());
        using var saved = JsonDocument.Parse(await File.ReadAllTextAsync(Path.Combine(run, "summary.json")));
        Assert.Equal(printed.Checksum(), saved.RootElement.Checksum());
        Assert.All(["config.json", "rank-0.log", "rank-1.log"], file => Assert.True(File.Exists(Path.Combine(run, file)), file));
        Assert.Equal(50 + 2, File.ReadLines(Path.Combine(run, "metrics.jsonl")).Count());
        JsonElement[] steps = [.. File.ReadLines(Path.Combine(run, "metrics.jsonl")).Take(50).Select(TrainingResult.Parse)];
        double[] seconds = [.. steps.Select(static step => step.GetProperty("step_seconds").GetDouble())];
        Assert.Equal(seconds[9] / 0.5, steps[9].GetProperty("times_planned").GetDouble(), 1e-6);

        // Rank 0's column: the eight parts of a step.
        double[] parts = [.. job.Errors.SkipWhile(static line => !line.StartsWith("ms per step", StringComparison.Ordinal)).Skip(1).Take(8)
            .Select(static line => double.Parse(line[20..31], CultureInfo.InvariantCulture))];
        Assert.Equal(1000 * seconds.Skip(1).Average(), parts.Sum(), 0.005);
        Assert.Equal(1000 * steps.Skip(1).Average(static step => step.GetProperty("copy_seconds").GetDouble()), parts[3], 0.001);
        Assert.True(parts[3] > 0);
    }

    [Fact]
    public async Task Workers_of_a_launched_job_join_it()
    {
        await using var job = SkeinProcess.Start(
            [
                "launch",
                "-n", "2", "--run-dir", directory, "--", .. SkeinProcess.Command, "train", .. TrainingRuns.FiftyOfDigits, "--json"]);
        Assert.Equal(0, await job.ExitAsync());
        var line = Assert.Single(job.Output);
        Assert.StartsWith("[0] {", line, StringComparison.Ordinal);
        TrainingResult.AssertSameLosses((await runs.DigitsAsync()).Losses(), TrainingResult.Parse(line[4..]).Losses());
    }

    [Fact]
    public async Task A_slow_network_gives_the_bits_of_a_fast_one()
    {
        string[] training = ["digits", "--batch-size", "48", "--max-steps", "5"];
        var fast = await runs.OnceAsync([.. training, "--workers", "2", "--transport", "tcp"]);
        await using var job = SkeinProcess.Start(
            ["launch", "-n", "2", "--emulate-bandwidth", "10Mbit", "--emulate-latency", "5ms", "--run-dir", directory, "--",
                .. SkeinProcess.Command, "train", .. training, "--json"]);
        Assert.Equal(0, await job.ExitAsync());
        Assert.Equal(fast.Checksum(), TrainingResult.Parse(job.Output[^1][4..]).Checksum());
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task Mpirun_runs_the_same()
    {
        Assert.SkipUnless(File.Exists("/usr/bin/mpirun"), "needs Open MPI (Debian: apt-get install openmpi-bin libopenmpi-dev)");
        await using var job = SkeinProcess.StartProgram(
            "mpirun",
            [("OMPI_ALLOW_RUN_AS_ROOT", "1"), ("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1")],
            [
                "-n", "2", "--oversubscribe", "dotnet",
                SkeinProcess.Program, "train", .. TrainingRuns.FiftyOfDigits, "--json", "--run-dir", Path.Combine(directory, "mpi")]);
        Assert.True(await job.ExitAsync() == 0, string.Join('\n', job.Errors));
        var result = TrainingResult.Parse(job.Output[^1]);
        Assert.Equal("mpi", result.GetProperty("transport").GetString());
        Assert.Equal(2, result.GetProperty("world_size").GetInt32());
        TrainingResult.AssertSameLosses((await runs.DigitsAsync()).Losses(), result.Losses());
    }

    [Theory]
    [InlineData("mf", 2)]
    [InlineData("mf", 3)]
    [InlineData("two-tower", 2)]
    [Trait("Duration", "Long")]
    public async Task Ratings_are_learned_alike_by_any_number_of_workers(string model, int workers)
    {
        string[] arguments = ["lecture-ratings", "--model", model, "--max-steps", "50"];
        var single = await runs.OnceAsync(arguments);
        var job = await runs.OnceAsync([.. arguments, "--workers", $"{workers}"]);
        TrainingResult.AssertSameLosses(single.Losses(), job.Losses());
        foreach (string metric in (string[])["test_rmse", "baseline_rmse_global_mean", "baseline_rmse_biases"])
        {
            Assert.Equal(single.GetProperty(metric).GetDouble(), job.GetProperty(metric).GetDouble(), 1e-3);
        }

        double recall = single.GetProperty("recall_at_10").GetDouble();
        // Ten random lecturers of about 1,100 would find under 1 % of the liked ones.
        Assert.InRange(recall, 0.05, 0.15);
        // Rounding may swap nearly tied items for a few users.
        Assert.Equal(recall, job.GetProperty("recall_at_10").GetDouble(), 2e-3);
        Assert.Equal(JsonValueKind.Null, job.GetProperty("test_accuracy").ValueKind);
        Assert.Equal(JsonValueKind.Null, (await runs.DigitsAsync()).GetProperty("recall_at_10").ValueKind);
    }
}
