using Skein.Hosting.Clusters;
using Skein.Jobs.Tuning;
using Skein.TestKit;

namespace Skein.Cli.Tests.Tuning;

/// <summary>Studies of real training jobs, which a cluster back end runs in this process.</summary>
[Trait("Tier", "Full")]
public sealed class JobTunerTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-tuner-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_promoted_trial_ends_with_the_bits_of_an_uninterrupted_run()
    {
        // The decay of the learning rate and the pruning schedule both depend on the planned steps.
        var spec = new JobSpec { Workload = Repository.PathOf("data/penguins.csv"), Target = "species", Epochs = 5, Sparsity = 0.5 };
        StudyResult result = await new InProcessCluster().Tuner.RunAsync(
            Grid("learning-rate=choice(1e-7,0.01,1e29)") with { Scheduler = new() }, spec with { BatchSize = 32 }, Token);

        Assert.Equal([TrialState.Paused, TrialState.Completed, TrialState.Diverged], result.Trials.Select(static trial => trial.State));
        TrainSummary promoted = TrainSummary.Read(result.Best!.RunDirectory!)!;
        await InProcess.RunAsync("train", "--config", Path.Combine(result.Best.RunDirectory!, "job.json"), "--run-dir", PathOf("whole"));
        TrainSummary whole = TrainSummary.Read(PathOf("whole"))!;
        // 275 training rows make 9 steps per epoch.
        Assert.Equal((5, 15, 45, null), (result.Trials[0].Steps, promoted.ResumedFromStep, whole.Steps, whole.ResumedFromStep));
        Assert.Equal(whole.ParameterChecksum, promoted.ParameterChecksum);
        Assert.Equal(whole.ValidationMetrics!["loss"], result.Best.Value);
    }

    [Fact]
    public async Task Trials_are_compared_on_validation_rows_and_not_on_the_test_data()
    {
        await File.WriteAllLinesAsync(PathOf("train.csv"), Rows(flipped: false), Token);
        await File.WriteAllLinesAsync(PathOf("test.csv"), Rows(flipped: true), Token);
        var spec =
            new JobSpec { Workload = PathOf("train.csv"), TestData = PathOf("test.csv"), Target = "y", Epochs = 10, Model = "linear" };
        StudyResult result = await (new InProcessCluster().Tuner with { Metric = "auc" })
            .RunAsync(Grid("learning-rate=choice(0.5)"), spec, Token);

        Assert.Equal((1, "maximize"), (result.Best!.Value, result.Direction));
        Assert.Equal(0, TrainSummary.Read(result.Best.RunDirectory!)!.TestMetrics!["auc"]);

        static IEnumerable<string> Rows(bool flipped) =>
            Enumerable.Range(0, 200).Select(row => $"{(row % 2 * 10) + (row % 7 / 7.0):0.00},{(row % 2 == 0 ^ flipped ? "no" : "yes")}")
                .Prepend("x,y");
    }

    [Fact]
    public async Task A_resumed_study_follows_the_job_that_outlived_its_tuner()
    {
        // The tuner cannot see the nodes' files, so results come from the logs.
        var cluster = new InProcessCluster { OnNode = argument => argument.Replace(PathOf("remote"), PathOf("nodes")) };
        cluster.Ran = _ => { if (cluster.Submitted.Count == 2) throw new ClusterException("connection lost"); };
        JobTuner tuner = cluster.Tuner with { TrialDirectory = PathOf("remote") };
        Study study = Grid("batch-size=choice(100,200)") with { Resume = true };
        var spec = new JobSpec { Epochs = 1 };

        await Assert.ThrowsAsync<ClusterException>(() => tuner.RunAsync(study, spec, Token));
        StudyResult result = await tuner.RunAsync(study, spec, Token);

        // A tenth of the 1,437 training digits is held out.
        Assert.Equal([13, 7], result.Trials.Select(static trial => trial.Steps));
        Assert.Equal(2, cluster.Submitted.Count);
        Assert.Contains("epochs 1, not 2",
            (await Assert.ThrowsAsync<UsageException>(() => tuner.RunAsync(study, new() { Epochs = 2 }, Token))).Message);
    }

    [Fact]
    public async Task A_cluster_that_refuses_the_first_trial_leaves_no_study()
    {
        var cluster =
            new InProcessCluster { OnNode = static _ => "--refused", Ran = static _ => throw new ClusterException("no partition") };
        await Assert.ThrowsAsync<ClusterException>(() => cluster.Tuner.RunAsync(Grid("epochs=int(1,2)"), new JobSpec(), Token));
        Assert.Empty(Directory.GetFileSystemEntries(folder));
    }

    private Study Grid(string space) => new(SearchSpace.Parse(space)) { Sampler = Sampler.Grid, Directory = PathOf("runs/study") };

    private string PathOf(string name) => Path.Combine(folder, name);
}
