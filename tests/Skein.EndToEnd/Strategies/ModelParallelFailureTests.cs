using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>
/// Workers that hold a part of the model each and are lost, interrupted or fail: all others end at once, saying who it was.
/// </summary>
[Trait("Part", "faults")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class ModelParallelFailureTests : IDisposable
{
    private const string Language = "language-model --context 8 --batch-size 12";
    private const string Digits = "digits --batch-size 48";

    private readonly string directory = Directory.CreateTempSubdirectory("skein-model-parallel-failure-").FullName;

    private string Run => Path.Combine(directory, "run");

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(0, 2, $"{Digits} --strategy sharded")]
    [InlineData(1, 3, $"{Language} --strategy pipeline --schedule zero-bubble", Traits = ["Duration", "Long"])]
    [InlineData(2, 4, $"{Digits} --strategy mesh --mesh dp=2,tp=2 --zero 3 --transport tcp", Traits = ["Duration", "Long"])]
    public async Task A_killed_rank_ends_all_with_an_error_that_names_it(int rank, int workers, string arguments)
    {
        await using SkeinProcess job = await EndlessAsync($"{arguments} --workers {workers}");
        string[] shared = SharedFiles.MappedBy(job.Descendants);
        SkeinProcess.Signal(job.Worker(rank), SkeinProcess.Kill);
        Assert.Equal(1, await job.ExitAsync(SkeinProcess.Prompt));
        Assert.Contains(
            job.Errors, line => line.StartsWith($"skein: rank {rank} was ended by signal 9 (SIGKILL)", StringComparison.Ordinal));
        AssertOthersSay($"rank {rank} was lost", rank, workers);
        Assert.Empty(job.Descendants);
        Assert.DoesNotContain(shared, File.Exists);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task An_interrupted_training_saves_and_ends_with_130()
    {
        await using SkeinProcess job = await EndlessAsync($"{Digits} --workers 4 --strategy mesh --mesh dp=2,tp=2 --zero 3");
        job.Signal(SkeinProcess.Interrupt);
        Assert.Equal(130, await job.ExitAsync(SkeinProcess.Prompt));
        string message = Assert.Single(job.Errors, static line => line.StartsWith("skein:", StringComparison.Ordinal));
        Assert.Matches(@"stopped after step \d+, and a checkpoint was saved", message);
        Assert.Empty(job.Descendants);
    }

    // Rank 0 has the first stage, and cannot write down the run's settings.
    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_stage_that_fails_ends_all_with_an_error_that_names_it()
    {
        const int Workers = 3;
        string settings = Directory.CreateDirectory(Path.Combine(Run, "config.json")).FullName;
        await using SkeinProcess job = Start($"{Language} --strategy pipeline --workers {Workers}");
        Assert.Equal(1, await job.ExitAsync());
        Assert.Contains(job.Errors, line => line.Contains(settings, StringComparison.Ordinal));
        AssertOthersSay("rank 0 left the job", 0, Workers);
        Assert.Empty(job.Descendants);
    }

    // The other reasons are tested where they are found: PipelineFailureTests, TensorParallelPlanTests.
    [Fact]
    public async Task A_model_that_cannot_be_divided_so_is_one_line()
    {
        await using var job = SkeinProcess.StartWarm("train", "digits", "--workers", "4", "--strategy", "pipeline", "--run-dir", Run);
        Assert.Equal(2, await job.ExitAsync());
        Assert.Empty(job.Output);
        Assert.Matches("^skein: --strategy pipeline .* 3 layers .* 4 stages: use --workers 2", Assert.Single(job.Errors));
        Assert.Empty(job.Descendants);
    }

    private void AssertOthersSay(string message, int culprit, int workers)
    {
        foreach (int rank in Enumerable.Range(0, workers).Where(rank => rank != culprit))
        {
            Assert.StartsWith(
                $"skein: {message}",
                Assert.Single(File.ReadLines(Path.Combine(Run, $"rank-{rank}.log")), static line =>
                    line.StartsWith("skein: ", StringComparison.Ordinal)
                    && !line.Contains("could not be saved", StringComparison.Ordinal)),
                StringComparison.Ordinal);
        }
    }

    private SkeinProcess Start(string arguments) =>
        SkeinProcess.Start(["train", .. arguments.Split(' '), "--epochs", "1000000", "--run-dir", Run]);

    private async Task<SkeinProcess> EndlessAsync(string arguments)
    {
        SkeinProcess job = Start(arguments);
        await TrainingResult.FirstStepAsync(Run);
        return job;
    }
}
