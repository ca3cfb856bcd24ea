using Skein.Cli.Tests.Faults;
using Skein.Core.Notices;
using Skein.Core.Runs;
using Skein.Jobs.Resolving;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>A model that does not suit its strategy is refused before it trains, with advice for a user of the command.</summary>
[Trait("Tier", "Full")]
public sealed class ModelStrategyTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-suits-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("--strategy pipeline --workers 3", "3 layers…3 stages…use --workers 2")]
    [InlineData("--strategy tensor --workers 3", "128 outputs…3 ranks…use --workers 2")]
    [InlineData("--strategy pipeline --workers 2 --split 2,2", "3 layers…4…remove --split")]
    [InlineData("--strategy pipeline --workers 2 --schedule interleaved:2", "2 chunks: remove --schedule")]
    [InlineData("--strategy pipeline --workers 3 --schedule interleaved:2", "2 chunks…use --strategy ddp without --schedule")]
    [InlineData("--strategy tensor --workers 3 --elastic 3:3", "use --workers 2 --elastic 2:2, or")]
    public async Task The_launcher_refuses_a_model_that_it_knows(string options, string expected)
    {
        await InProcess.RefusesAsync($"--strategy …{expected}…", ["train", "digits", .. options.Split(' '), "--run-dir", Run]);

        Assert.False(Directory.Exists(Run));
    }

    [Theory]
    [InlineData("--model linear --strategy pipeline", "cannot be split into layers")]
    [InlineData("--model linear --strategy pipeline --folds 2", "cannot be split into layers")]
    [InlineData("--strategy tensor --sequence-parallel true", "--sequence-parallel")]
    public async Task The_workers_refuse_a_model_that_follows_from_their_data(string options, string expected)
    {
        var job = new JobSpec { Workload = TaskSamples.Table(folder), Target = "label", RunDirectory = Run };

        Assert.Contains(expected, await TrainOrRefuseAsync(job.WithOptions(options), workers: 2));
    }

    [Fact]
    public async Task A_stage_without_a_layer_to_divide_trains_like_one_process()
    {
        var job = new JobSpec { Workload = TaskSamples.Table(folder), Target = "label", MaxSteps = 3, RunDirectory = Run };

        TrainSummary one = await ThreadCluster.TrainAsync(job with { RunDirectory = Path.Combine(folder, "one") }, workers: 1);
        TrainSummary four = await ThreadCluster.TrainAsync(job with { Strategy = "mesh", Mesh = "pp=2,tp=2" }, workers: 4);

        Assert.Equal(one.LossHistory, four.LossHistory, static (first, second) => Math.Abs(first - second) <= 1e-4 * first);
    }

    [Fact]
    public async Task Adapters_count_as_the_parameters_of_a_stage()
    {
        TaskSample sample = TaskSamples.All["LanguageFineTuningTask"];
        JobSpec job = sample.Job with { Workload = sample.Write(folder), Lora = 2, Strategy = "pipeline", RunDirectory = Run };

        Assert.Contains("each have parameters: use --workers 2", await TrainOrRefuseAsync(job, workers: 3));
        Assert.Null(await TrainOrRefuseAsync(job, workers: 2));
    }

    [Fact]
    public async Task A_network_of_text_alone_has_nothing_for_tensor_parallelism()
    {
        IEnumerable<string> rows = Enumerable.Range(0, 200)
            .Select(static row => $"please help me with the {(row % 2 == 0 ? "pin" : "rate")} of my account w{row} today,{row % 2}");
        string data = TaskSamples.Lines(folder, "texts.csv", rows.Prepend("text,y"));
        var job = new JobSpec { Workload = data, Target = "y", Strategy = "tensor", RunDirectory = Run };

        MessageAssert.Names("--strategy tensor…no hidden layer…--strategy ddp", (await TrainOrRefuseAsync(job, workers: 2))!);
    }

    /// <summary>Trains two steps on threads. Returns null if that succeeds, or else the refusal, which must precede all work.</summary>
    internal static async Task<string?> TrainOrRefuseAsync(JobSpec job, int workers)
    {
        LibraryBoundary.EnterCommand();
        job = job with { MaxSteps = 2 };
        bool hasStepped = false;
        Exception?[] ends = [Record.Exception(() => JobResolver.Validate(job, workers))];
        if (ends is [null])
        {
            await using var cluster = new ThreadCluster(job, workers);
            cluster.Logged = (_, line) => hasStepped |= ProgressLine.Matches(line);
            ends = await cluster.RunAsync();
        }

        if (ends.All(static end => end is null))
        {
            Assert.InRange(TrainSummary.Read(job.RunDirectory!)!.Steps, 1, 2);
            return null;
        }

        Assert.All(ends, static end => Assert.True(end is UsageException, $"{end}"));
        Assert.False(hasStepped || File.Exists(Path.Combine(job.RunDirectory!, RunFiles.Job)));
        // The name of a C# type, outside a path.
        Assert.DoesNotMatch(@"(^| )(I?[A-Z][a-z]+[A-Z][a-z]\w*|Sequential)\b", ends[0]!.Message);
        return ends[0]!.Message;
    }
}
