using System.Diagnostics;
using System.Text.Json.Nodes;
using System.Text.RegularExpressions;
using Skein.Jobs.Specification;
using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Tests.Faults;

/// <summary>One command with <c>--resume</c> that meets its own earlier runs, with new data or changed options.</summary>
[Trait("Tier", "Full")]
public sealed class NightlyRunTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-nightly-").FullName;

    public NightlyRunTests() => AddDay(1);

    private string Run => Path.Combine(folder, "run");

    private string Sales => Path.Combine(folder, "sales");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("trees")]
    [InlineData("mlp")]
    public async Task A_finished_run_with_checkpoints_gives_way_to_new_data(string model)
    {
        JobSpec job = CreateJob(model) with { CheckpointEvery = 2 };
        await NewTaskTests.TrainAsync(job);
        Assert.Equal(4, (await NewTaskTests.TrainAsync(job)).ResumedFromStep);
        AddDay(2);

        TrainSummary next = await NewTaskTests.TrainAsync(job);

        TrainSummary fresh = await NewTaskTests.TrainAsync(job with { RunDirectory = Path.Combine(folder, "fresh") });
        Assert.Equal((null, fresh.ParameterChecksum), (next.ResumedFromStep, next.ParameterChecksum));
    }

    [Fact]
    public async Task Another_split_of_the_same_files_does_not_cost_a_finished_run_its_checkpoints()
    {
        JobSpec job = CreateJob("trees") with { CheckpointEvery = 2 };
        await NewTaskTests.TrainAsync(job);

        await Assert.ThrowsAsync<InvalidDataException>(() => NewTaskTests.TrainAsync(job with { Seed = 1 }));

        Assert.Equal([4, 2], Checkpoint.CompletedSteps(new FolderStorage(Path.Combine(Run, "checkpoints"))));
    }

    [Theory]
    [InlineData("trees", "--tree-option", "num_leaves=4", 4)]
    [InlineData("trees", "--tree-option", "num_leaves=4", 6)]
    [InlineData("trees", "--trees", "3", 4)]
    [InlineData("mlp", "--learning-rate", "0.5", 4)]
    [InlineData("mlp", "--max-steps", "3", 3)]
    public async Task An_option_that_the_model_would_not_get_is_refused(string model, string option, string value, int steps)
    {
        JobSpec job = CreateJob(model) with { CheckpointEvery = 2 };
        await NewTaskTests.TrainAsync(job);
        string recorded = await File.ReadAllTextAsync(Path.Combine(Run, "job.json"));

        var error = await Assert.ThrowsAsync<UsageException>(
            () => NewTaskTests.TrainAsync(job.With(option, value) with { MaxSteps = steps }));

        MessageAssert.Names($"{JobOption.Get(option).Property.Name} = …{value}", error.Message);
        Assert.Equal(recorded, await File.ReadAllTextAsync(Path.Combine(Run, "job.json")));
    }

    [Fact]
    public async Task A_network_continues_with_a_new_learning_rate_and_says_so()
    {
        JobSpec job = CreateJob("mlp") with { CheckpointEvery = 2, LearningRate = 0.01 };
        await NewTaskTests.TrainAsync(job);

        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { MaxSteps = 6, LearningRate = 0.02 });

        Assert.Equal(4, resumed.ResumedFromStep);
        string warning = Assert.Single(resumed.Notices, static notice => notice.Code == "checkpoint").Text;
        MessageAssert.Names("LearningRate = 0.01…LearningRate = 0.02", warning);
    }

    [Theory]
    [InlineData("deploy/systemd/skein-nightly.service", "ExecStart=/usr/bin/env skein (.*)", " ")]
    [InlineData("deploy/kubernetes/nightly-training.yaml", @"args: \[(.*)\]", ", ")]
    public async Task A_deployed_command_trains_on_each_nights_data(string file, string pattern, string separator)
    {
        string command = Regex.Match(await File.ReadAllTextAsync(Repository.PathOf(file)), pattern).Groups[1].Value;
        string[] words = [.. command.Split(separator).Select(word => Regex.Replace(word, "/?data/", _ => $"{folder}/"))];
        int first = await TrainAsync();
        AddDay(2);

        Assert.True(await TrainAsync() > first);

        async Task<int> TrainAsync()
        {
            await InProcess.SucceedsAsync(words);
            return (int)JsonNode.Parse(await File.ReadAllTextAsync(Path.Combine(Run, "config.json")))!["train_samples"]!;
        }
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task The_systemd_units_are_valid()
    {
        Assert.SkipUnless(File.Exists("/usr/bin/systemd-analyze"), "needs systemd-analyze; see .ci/install");
        string[] units = Directory.GetFiles(Repository.PathOf("deploy/systemd"));
        var start = new ProcessStartInfo("systemd-analyze", ["verify", .. units]) { RedirectStandardError = true };
        using Process verify = Process.Start(start)!;

        // An unknown setting is only a warning.
        Assert.DoesNotContain("skein-nightly", await verify.StandardError.ReadToEndAsync());
        await verify.WaitForExitAsync();
        Assert.Equal(0, verify.ExitCode);
    }

    private JobSpec CreateJob(string model) =>
        new() { Workload = Sales, Target = "price", Model = model, MaxSteps = 4, RunDirectory = Run, Resume = true };

    private void AddDay(int day)
    {
        var random = new Random(day);
        IEnumerable<double> sizes = Enumerable.Range(0, 200).Select(_ => random.NextDouble());
        IEnumerable<string> rows = sizes.Select(size => FormattableString.Invariant($"{size:F4},{size + random.NextDouble():F4}"));
        TaskSamples.Lines(Directory.CreateDirectory(Sales).FullName, $"{day}.csv", rows.Prepend("size,price"));
    }
}
