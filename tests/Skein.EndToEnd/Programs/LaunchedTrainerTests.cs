using System.Globalization;

namespace Skein.EndToEnd;

/// <summary>An unchanged program with a plain <c>Trainer</c> follows <c>skein launch</c>, or says why it cannot.</summary>
[Trait("Part", "faults")]
public sealed class LaunchedTrainerTests : IDisposable
{
    // Four epochs of 240 samples.
    private const int Samples = 960;

    private static readonly string[] Program = ["dotnet", Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll"), "launched"];

    private static readonly Lazy<Task<string[]>> Alone = new(static () => TrainAsync("plain", "-n", "1"));

    private readonly DirectoryInfo run = Directory.CreateTempSubdirectory("skein-launched-");

    public void Dispose() => run.Delete(recursive: true);

    [Theory]
    [InlineData("plain", 4, "DataParallel")]
    [InlineData("group", 2, "ShardedDataParallel", "--strategy", "sharded")]
    public async Task The_ranks_train_one_model_like_one_process(string mode, int ranks, string strategy, params string[] options)
    {
        string[] output = await TrainAsync(mode, ["-n", $"{ranks}", .. options]);

        Assert.Equal(ranks, output.Count(line => line.Contains($"trained {Samples / ranks} samples with {strategy} ")));
        await AssertResultAsync(output);
    }

    [Fact]
    public async Task An_elastic_job_continues_at_the_step_at_which_a_rank_was_killed()
    {
        var (code, output, errors) = await LaunchAsync(
            "plain", "-n", "2", "--elastic", "2:2", "--run-dir", run.FullName, "--chaos", "kill:rank=0,step=27");

        Assert.True(code == 0, string.Join('\n', errors));
        Assert.Contains(errors, static line => line.Contains("training continues on 2 ranks from step 26"));
        // The replacement trains half of each of the last 14 batches.
        Assert.Contains(output, static line => line.Contains($"trained {14 * 12} samples"));
        await AssertResultAsync(output);
    }

    [Fact]
    public async Task A_job_that_has_failed_in_its_second_fit_resumes_on_another_number_of_ranks()
    {
        string[] saving = ["--run-dir", run.FullName, "--checkpoint-every", "5"];
        await LaunchAsync("plain", ["-n", "2", .. saving, "--chaos", "kill:rank=1,step=29"]);

        var (code, output, errors) = await LaunchAsync("plain", ["-n", "1", .. saving, "--resume"]);

        Assert.True(code == 0, string.Join('\n', errors));
        Assert.Contains(output, static line => line.Contains($"trained {15 * 24} samples"));
        // The evaluation between the fits sees the checkpoint's later weights.
        Assert.Equal(ReadResult(await Alone.Value)[1..], ReadResult(output)[1..], AreClose);
    }

    [Theory]
    [InlineData("separate", "trained 960 samples with SingleProcess")]
    [InlineData("plain", "trained 480 samples with DataParallel in BFloat16", "--precision", "bf16-mixed")]
    public async Task Each_rank_trains_as_the_program_and_the_launcher_say(string mode, string expected, params string[] options)
    {
        string[] output = await TrainAsync(mode, ["-n", "2", .. options]);

        Assert.Equal(2, output.Count(line => line.Contains(expected)));
    }

    [Theory]
    [InlineData("own", "cannot follow --strategy", "--strategy", "sharded")]
    [InlineData("own", "cannot follow --elastic", "--elastic", "1:2")]
    [InlineData("group", "cannot follow --elastic", "--elastic", "1:2")]
    public async Task An_option_that_contradicts_the_program_is_refused(string mode, string message, params string[] options)
    {
        var (code, output, errors) = await LaunchAsync(mode, ["-n", "2", .. options]);

        Assert.Equal(2, code);
        Assert.Contains(errors, line => line.Contains(message));
        Assert.Empty(output);
    }

    [Theory]
    [InlineData]
    [InlineData("--elastic", "2:2")]
    public async Task A_trainer_on_only_one_rank_is_told_how_to_train_alone(params string[] options)
    {
        var (code, _, errors) = await LaunchAsync("one-rank", ["-n", "2", .. options]);

        Assert.NotEqual(0, code);
        Assert.Contains(errors, static line => line.Contains("Strategy = new SingleProcess()"));
    }

    private static Task<(int ExitCode, string[] Output, string[] Errors)> LaunchAsync(string mode, params string[] options) =>
        SkeinProcess.RunAsync(["launch", .. options, "--", .. Program, mode]);

    private static async Task<string[]> TrainAsync(string mode, params string[] options)
    {
        var (code, output, errors) = await LaunchAsync(mode, options);
        Assert.Equal((0, ""), (code, string.Join('\n', errors)));
        return output;
    }

    private static async Task AssertResultAsync(string[] output) =>
        Assert.Equal(ReadResult(await Alone.Value), ReadResult(output), AreClose);

    private static bool AreClose(double alone, double launched) => Math.Abs(alone - launched) < 1e-4;

    private static double[] ReadResult(string[] output)
    {
        string numbers = Assert.Single(output, static line => line.Contains("result ")).Split("result ")[1];
        return Array.ConvertAll(numbers.Split(' '), static text => double.Parse(text, CultureInfo.InvariantCulture));
    }
}
