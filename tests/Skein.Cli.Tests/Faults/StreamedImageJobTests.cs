using System.Text.Json.Nodes;
using Skein.Data.Images;
using Skein.Data.Images.Streamed;
using Skein.Workloads.Images;
using Skein.Workloads.Tasks;
using Skein.Workloads.Tests.Images;

namespace Skein.Cli.Tests.Faults;

[Trait("Tier", "Full")]
public sealed class StreamedImageJobTests : IDisposable
{
    // Together they are large enough to be streamed.
    private const int Shards = 4, ImagesPerShard = 100, Padding = 22_000, Seed = 1;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-streamed-job-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("ddp", null)]
    [InlineData("ddp", "1:2")]
    [InlineData("sharded", null)]
    public async Task A_damaged_image_ends_all_workers_as_bad_input_and_skipping_resumes(string strategy, string? elastic)
    {
        int damaged = Enumerable.Range(0, ImagesPerShard).First(IsFirstReadInTraining);
        JobSpec job = CreateJob("run", damaged) with { Strategy = strategy, Elastic = elastic };
        long steps;
        await using (var cluster = new ThreadCluster(job, workers: 2))
        {
            Exception?[] ends = await cluster.RunAsync();
            Assert.All(ends, end => Assert.Contains($"/{damaged}.png", Assert.IsType<UsageException>(end).Message));
            steps = cluster.Steps;
        }

        TrainSummary resumed = await TrainAsync(job with { Strategy = null, Elastic = null, Resume = true, SkipBadRows = true });
        TrainSummary whole = await TrainAsync(CreateJob("whole", damaged) with { SkipBadRows = true });

        Assert.InRange(resumed.ResumedFromStep!.Value, Math.Max(1, steps), whole.Steps / 2);
        Assert.Equal(whole.TestLoss, resumed.TestLoss, tolerance: 1e-4);
    }

    [Fact]
    public async Task The_epoch_is_cross_fitted_on_several_workers_as_on_one()
    {
        JobSpec job = CreateJob("two", damaged: null) with { Epochs = 4 };
        await using (var cluster = new ThreadCluster(job, workers: 2)) Assert.All(await cluster.RunAsync(), Assert.Null);
        await TrainAsync(job with { RunDirectory = Path.Combine(folder, "one") });

        (string? note, double accuracy) = ReadScore("one");
        Assert.NotNull(note);
        Assert.Equal((note, accuracy), ReadScore("two"));
    }

    private static async Task<TrainSummary> TrainAsync(JobSpec job) => (await new JobRunner().RunAsync(job)).Summary!;

    // The sampled images are read before the fit, and so are a divided model's held-out ones.
    private bool IsFirstReadInTraining(int damaged)
    {
        ImageTask task = ImageClassificationTask.SettingsOf(new TaskOptions { Seed = Seed }) with { DividesModel = true };
        return Record.Exception(() => StreamedImages.Open(CreateJob("run", damaged).Workload!, task)) is null;
    }

    private (string? Note, double Accuracy) ReadScore(string run)
    {
        JsonNode summary = JsonNode.Parse(File.ReadAllText(Path.Combine(folder, run, "summary.json")))!;
        return ((string?)summary["validation"]!["note"], (double)summary["test_accuracy"]!);
    }

    private JobSpec CreateJob(string run, int? damaged)
    {
        string data = Path.Combine(folder, "shards");
        for (int shard = 0; shard < Shards; shard++)
        {
            IEnumerable<int> numbers = Enumerable.Range(shard * ImagesPerShard, ImagesPerShard);
            TestShards.Write($"{data}/part-{shard}.tar", numbers.Select(number => ($"{number}", Encode(number), number % 100 / 50)));
        }

        return new() { Workload = data, RunDirectory = Path.Combine(folder, run), Epochs = 2, Seed = Seed };

        byte[] Encode(int number) => [.. TestShards.Encode(number)[(number == damaged ? 1 : 0)..], .. new byte[Padding + number]];
    }
}
