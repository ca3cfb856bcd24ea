using System.CommandLine;
using Skein.Cli.Launch;
using Skein.Cli.Tests.Faults;
using Skein.Core.Migrations;
using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing;
using Skein.Jobs.Resolving;
using Skein.Jobs.Specification;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads;
using Skein.Workloads.Tables;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>Only a stored run has earlier data rules, and it keeps them through every interruption.</summary>
public sealed class StoredRulesTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-stored-rules-").FullName;

    // Rules 1 split the copies of a row, and later ones do not. Only rules 6 and 7 read the weights as numbers.
    public StoredRulesTests() => File.WriteAllLines(Data, Enumerable.Range(0, 240).Select(static row => row % 160)
        .Select(static row => $"{row * 37 % 101}.5,{row % 53}.5 kg,{row % 5 / 3}").Prepend("x,weight,y"));

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private string Data => PathOf("rows.csv");

    private JobSpec Job =>
        new() { Workload = Data, Target = "y", Model = "linear", BatchSize = 16, Epochs = 1, RunDirectory = PathOf("run") };

    public void Dispose()
    {
        ResumedData.Assumed.Value = null;
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task The_job_file_of_an_old_run_resumes_it_twice_and_starts_a_new_run_under_todays_rules()
    {
        TrainSummary whole = await NewTaskTests.TrainAsync(Job with { DataRules = 1, RunDirectory = PathOf("whole") });
        await NewTaskTests.TrainAsync(Job with { DataRules = 1, MaxSteps = 3, CheckpointEvery = 3 });
        string[] repeat = ["train", "--config", PathOf("whole/job.json"), "--checkpoint-every", "3"];

        await InProcess.SucceedsAsync([.. repeat, "--run-dir", PathOf("run"), "--resume", "--max-steps", "6"]);
        await InProcess.SucceedsAsync([.. repeat, "--run-dir", PathOf("run"), "--resume"]);
        await InProcess.SucceedsAsync([.. repeat, "--run-dir", PathOf("new")]);

        TrainSummary resumed = TrainSummary.Read(PathOf("run"))!;
        Assert.Equal((6, whole.ParameterChecksum), (resumed.ResumedFromStep, resumed.ParameterChecksum));
        Assert.Equal((1, DataRuleSet.LatestVersion), (ReadRules("run"), ReadRules("new")));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task A_host_without_the_checkpoint_takes_the_rules_from_the_one_that_has_it(bool isOnFirstHost)
    {
        JobSpec trees = Job with { Model = "trees", BatchSize = null, Epochs = null, Trees = 6, CheckpointEvery = 3 };
        TrainSummary whole = await NewTaskTests.TrainAsync(trees with { DataRules = 1, RunDirectory = PathOf("whole") });
        JobSpec stored = trees with { CheckpointDirectory = PathOf("disk") };
        await NewTaskTests.TrainAsync(stored with { DataRules = 1, MaxSteps = 3, RunDirectory = PathOf("begun") });
        JobSpec with = stored with { Resume = true };
        JobSpec without = with with { CheckpointDirectory = PathOf("other-disk") };

        await using var cluster =
            new ThreadCluster(isOnFirstHost ? with : without, 2) { HasSeparateHosts = true, JobOfOthers = isOnFirstHost ? without : with };
        Assert.All(await cluster.RunAsync(), Assert.Null);

        TrainSummary resumed = TrainSummary.Read(PathOf("run"))!;
        Assert.Equal((3, 1), (resumed.ResumedFromStep, ReadRules("run")));
        Assert.Equal(whole.TestLoss, resumed.TestLoss, 1e-5);
    }

    [Fact]
    public void An_unfinished_run_without_a_checkpoint_has_the_rules_of_its_job_file()
    {
        JobSpec folds = Job with { Folds = 3 };
        Directory.CreateDirectory(PathOf("run"));
        (folds with { DataRules = 3 }).ToRepeatable().Save(PathOf("run/job.json"));

        Assert.Equal(3, JobResolver.ValidateToRun(folds with { Resume = true }).Spec.DataRules);
        Assert.Null(JobResolver.ValidateToRun(folds).Spec.DataRules);
    }

    [Fact]
    public async Task Neither_a_flag_nor_a_program_sets_the_rules()
    {
        (int code, _, _) = await InProcess.RunAsync("train", Data, "--target", "y", "--data-rules", "3");

        Assert.Equal(2, code);
        Assert.Null(JobSpec.Parse("data_rules: 3").DataRules);
        Assert.Throws<UsageException>(() => Job.With("data_rules", 3));
    }

    [Theory]
    [InlineData(null)]
    [InlineData(1)]
    [InlineData(7)]
    public async Task The_launcher_lets_a_program_continue_on_the_split_that_it_began_with(int? named)
    {
        var begun = new TableTask("y") { Rules = named is { } version ? new(version) : DataRuleSet.OfPrograms };
        float[] whole = await FitAsync(begun, "whole", steps: 9);
        await FitAsync(begun, "run", steps: 3);
        ForgetRules(PathOf("run"));

        ResumedData.Assumed.Value = ReadLaunchedValue();
        await FitAsync(new("y"), "run", steps: 6);
        ResumedData.Assumed.Value = null;
        ResumedData.Assumed.Value = ReadLaunchedValue();
        float[] resumed = await FitAsync(new("y"), "run", steps: 9);

        Assert.Equal(whole, resumed);
    }

    [Fact]
    public async Task A_program_that_has_continued_an_old_run_is_refused_again_without_the_setting()
    {
        ResumedData.Assumed.Value = ResumedData.Default;
        await FitAsync(new("y"), "run", steps: 3);
        ResumedData.Assumed.Value = null;

        var error = await Assert.ThrowsAsync<InvalidDataException>(() => FitAsync(new("y"), "run", steps: 6));

        Assert.Contains("set SKEIN_RESUMED_DATA=default,", error.Message, StringComparison.Ordinal);
    }

    private static void ForgetRules(string checkpoints)
    {
        string file = Assert.Single(Directory.GetFiles(checkpoints, "index.json", SearchOption.AllDirectories));
        var index = CheckpointIndex.Read(File.ReadAllBytes(file), file);
        File.WriteAllBytes(file, (index with { PreparedData = null }).Write());
    }

    private string ReadLaunchedValue()
    {
        ParseResult parsed = InProcess.Root.Parse(["launch", "--checkpoint-dir", PathOf("run"), "--resume", "--", "program"]);
        return LaunchCheckpointSyntax.Read(parsed, runDirectory: null, checksDirectory: true)[ResumedData.Variable];
    }

    private async Task<float[]> FitAsync(TableTask task, string run, int steps)
    {
        Workload workload = TableWorkload.Create(new PreparedTable(Table.Open(Data), task));
        using TrainingData data = await workload.LoadAsync(Token);
        using var model = workload.CreateModel("linear", seed: 0);
        var trainer = new Trainer(model, static parameters => optim.AdamW(parameters, 0.01), workload.Objective)
        {
            BatchSize = 16,
            MaxSteps = steps,
            Checkpoints = new(PathOf(run)) { Resume = true, EverySteps = 3, IsSynchronous = true },
        };
        return [.. (await trainer.FitAsync(data.Train, epochs: 2, Token)).LossHistory];
    }

    private int? ReadRules(string run) => JobFile.Load(PathOf($"{run}/job.json")).DataRules;

    private string PathOf(string name) => Path.Combine(folder, name);
}
