using Skein.Core;
using Skein.Data.Migrations;
using Skein.Hosting.Clusters;
using Skein.Jobs.Commands;
using Skein.Jobs.Specification;
using Skein.Jobs.Tuning;
using Skein.Jobs.Tuning.Trials;
using Skein.Kubernetes;
using Skein.TestKit;
using Skein.Workloads;

namespace Skein.Cli.Tests.Tuning;

/// <summary>A study ranks only its own trials, on the same data, and is not misled by its environment.</summary>
[Trait("Tier", "Full")]
public sealed class StudyIntegrityTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-integrity-").FullName;
    private readonly InProcessCluster cluster = new();

    public StudyIntegrityTests() => WriteTable("data.csv", scale: 1);

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private JobSpec Job => new() { Workload = PathOf("data.csv"), Target = "y", Model = "linear", MaxSteps = 9 };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("other")]
    [InlineData("study")]
    public async Task Studies_that_share_folders_keep_their_own_results_and_job_names(string second)
    {
        JobTuner tuner = cluster.Tuner with { TrialDirectory = PathOf("trials") };
        JobSpec job = Job with { CheckpointDirectory = PathOf("checkpoints"), CheckpointEvery = 9, Resume = true };
        Trial good = (await tuner.RunAsync(Grid("0.3"), job, Token)).Best!;
        string checksum = TrainSummary.Read(good.RunDirectory!)!.ParameterChecksum!;
        var elsewhere = await Assert.ThrowsAsync<UsageException>(() => cluster.Tuner.RunAsync(Grid("0.3"), job, Token));
        Assert.Contains("trial-dir", elsewhere.Message);
        Directory.Delete(PathOf("study"), recursive: true);

        Trial poor = (await tuner.RunAsync(Grid("1e-9") with { Directory = PathOf(second) }, job, Token)).Best!;

        Assert.True(good.Value < poor.Value);
        Assert.Null(TrainSummary.Read(poor.RunDirectory!)!.ResumedFromStep);
        Assert.Equal(checksum, TrainSummary.Read(good.RunDirectory!)!.ParameterChecksum);
        Assert.NotEqual(cluster.Submitted[0].Name, cluster.Submitted[1].Name);
    }

    [Theory]
    [InlineData(",\"default_data_rules\":7", "", 2)]
    [InlineData("\"format\":\"skein-job\",", "\"format\":\"skein-job\",\"data_rules\":3,", 3)]
    public async Task An_old_study_keeps_its_data_rules_in_new_trials(string written, string stored, int rules)
    {
        (Study study, string journal) = (Grid("0.1,0.3") with { Resume = true }, PathOf("study/study.jsonl"));
        await cluster.Tuner.RunAsync(study with { Trials = 1 }, Job, Token);
        File.WriteAllText(journal, File.ReadAllText(journal).Replace(written, stored));

        StudyResult result = await cluster.Tuner.RunAsync(study, Job, Token);

        Assert.Equal(
            [DataRuleSet.LatestVersion, rules],
            result.Trials.Select(static trial => JobFile.Load(Path.Combine(trial.RunDirectory!, "job.json")).DataRules));
    }

    [Fact]
    public async Task A_copy_of_a_study_does_not_overwrite_the_trials_of_the_original()
    {
        JobTuner tuner = cluster.Tuner with { TrialDirectory = PathOf("trials") };
        Study study = Grid("0.1,0.3") with { Resume = true };
        await tuner.RunAsync(study with { Trials = 1 }, Job, Token);
        File.Copy(PathOf("study/study.jsonl"), Path.Combine(Directory.CreateDirectory(PathOf("copy")).FullName, "study.jsonl"));
        await tuner.RunAsync(study, Job, Token);

        var error = await Assert.ThrowsAsync<UsageException>(() => tuner.RunAsync(study with { Directory = PathOf("copy") }, Job, Token));
        Assert.Contains("trial-1", error.Message);
        Assert.Equal(2, cluster.Submitted.Count);
    }

    [Theory]
    [InlineData("seed=int(0,1)", "--seed", "DATA --target y")]
    [InlineData("skip-bad-rows=choice(true,false)", "--skip-bad-rows", "DATA --target y")]
    [InlineData("decimal=choice('.',',')", "--decimal", "DATA --target y")]
    [InlineData("column=choice('y:number','y:category')", "--column", "DATA --target y")]
    [InlineData("folds=int(2,3)", "--folds", "DATA --target y")]
    [InlineData("group-column=choice(a,b)", "--group-column", "DATA --target y")]
    [InlineData("time-column=choice(a,b)", "--time-column", "DATA --target y")]
    [InlineData("positive=choice(a,b)", "--positive", "DATA --target y")]
    [InlineData("horizon=int(1,7)", "--horizon", "DATA --task forecast --target y --time-column x")]
    [InlineData("frequency=choice(day,week)", "--frequency", "DATA --task forecast --target y --time-column x --horizon 2")]
    [InlineData("item-column=choice(a,b)", "--item-column", "DATA --task recommend --user-column x")]
    [InlineData("ignore=choice(x,y)", "--ignore", "DATA --task anomaly")]
    [InlineData("false-alarm-rate=uniform(0.01,0.1)", "--false-alarm-rate", "DATA --task anomaly")]
    [InlineData("tokenizer=choice(bytes,gpt2)", "--tokenizer", "DATA --task language-model")]
    [InlineData("model-size=choice(50K,2M)", "--model-size", "DATA --task language-model")]
    [InlineData("seed=int(0,1)", "--seed", "DATA --task language-model")]
    [InlineData("context=choice(8,16)", "--context", "DATA --task language-model")]
    [InlineData("model=choice(gpt-tiny,gpt-small)", "--context", "DATA --task language-model")]
    [InlineData("context=choice(8,16)", "--context", "DATA --model MODELS/gpt2")]
    [InlineData("model=choice('MODELS/gpt2','MODELS/llama2')", "--model", "DATA")]
    public async Task Options_that_change_what_is_measured_are_refused(string space, string option, string job)
    {
        string models = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures");
        string[] arguments = ["tune", .. job.Split(' '), "--space", space, "--run-dir", PathOf("study")];
        await InProcess.RefusesAsync(
            $"…{option}, …not comparable…",
            [.. arguments.Select(word => word.Replace("DATA", PathOf("data.csv")).Replace("MODELS", models))]);
        Assert.False(Directory.Exists(PathOf("study")));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task New_trials_of_trees_take_the_defaults_that_their_study_began_with()
    {
        JobSpec job = Job with { Model = "trees", MaxSteps = 2, Resume = true };
        Study study = Grid("1") with { Space = SearchSpace.Parse("trees=int(2,3)") };
        await cluster.Tuner.RunAsync(study with { Trials = 1 }, job, Token);
        string journal = await File.ReadAllTextAsync(PathOf("study/study.jsonl"), Token);
        await File.WriteAllTextAsync(PathOf("study/study.jsonl"), journal.Replace("tree-leaves=31", "tree-leaves=2"), Token);

        StudyResult resumed = await cluster.Tuner.RunAsync(study with { Trials = 2 }, job, Token);

        Trial last = resumed.Trials.MaxBy(static trial => trial.Number)!;
        Assert.Contains("[num_leaves: 2]", await File.ReadAllTextAsync(Path.Combine(last.RunDirectory!, "model/trees.txt"), Token));
    }

    [Fact]
    public async Task Seeds_can_be_searched_where_they_do_not_choose_the_validation_rows()
    {
        StudyResult result = await cluster.Tuner.RunAsync(
            Grid("1") with { Space = SearchSpace.Parse("seed=int(0,1)") }, new JobSpec { Workload = "hospitals", MaxSteps = 1 }, Token);
        Assert.Equal(2, result.Rank().Count);
    }

    [Theory]
    [InlineData("parts/a.csv")]
    [InlineData("parts/b.csv")]
    [InlineData("test.csv")]
    public async Task A_study_resumes_on_rewritten_files_but_not_on_other_content(string file)
    {
        WriteTable("parts/a.csv", scale: 1);
        WriteTable("test.csv", scale: 1);
        JobSpec job = Job with { Workload = PathOf("parts"), TestData = PathOf("test.csv"), Resume = true };
        await cluster.Tuner.RunAsync(Grid("0.1,0.2,0.3") with { Trials = 1 }, job, Token);
        WriteTable("parts/a.csv", scale: 1);
        await cluster.Tuner.RunAsync(Grid("0.1,0.2,0.3") with { Trials = 2 }, job, Token);
        string journal = await File.ReadAllTextAsync(PathOf("study/study.jsonl"), Token);

        WriteTable(file, scale: 2);
        var error = await Assert.ThrowsAsync<UsageException>(() => cluster.Tuner.RunAsync(Grid("0.1,0.2,0.3"), job, Token));

        Assert.StartsWith($"{PathOf(file.Split('/')[0])} has changed", error.Message);
        Assert.Equal(journal, await File.ReadAllTextAsync(PathOf("study/study.jsonl"), Token));
    }

    [Theory]
    [InlineData(null)]
    [InlineData("study")]
    [InlineData("study/trials")]
    public async Task A_study_that_has_moved_with_its_data_resumes_and_finds_its_best_trial(string? trials)
    {
        WriteTable("old/data.csv", scale: 1);
        await TuneAsync("old", count: 2);
        Directory.Move(PathOf("old"), PathOf("new"));

        StudyResult result = await TuneAsync("new", count: 3);

        Assert.Equal((3, 3), (result.Rank().Count, cluster.Submitted.Count));
        Assert.Equal(Path.Combine(result.Best!.RunDirectory!, "model"), ModelFolder.Find(PathOf("new/study")));
        WriteTable("new/data.csv", scale: 2);
        Assert.Contains("other content", (await Assert.ThrowsAsync<UsageException>(() => TuneAsync("new", count: 3))).Message);

        Task<StudyResult> TuneAsync(string project, int count) =>
            (cluster.Tuner with { TrialDirectory = trials is null ? null : PathOf($"{project}/{trials}") }).RunAsync(
                Grid("0.1,0.2,0.3") with { Trials = count, Directory = PathOf($"{project}/study") },
                Job with { Workload = PathOf($"{project}/data.csv"), Resume = true },
                Token);
    }

    [Fact]
    public async Task A_study_resumes_only_on_the_same_images_and_labels()
    {
        using var images = new ReleaseScenario("a0b70537/images");
        var job = new JobSpec { Workload = images.PathOf("photos"), MaxSteps = 1, Resume = true };
        await cluster.Tuner.RunAsync(Grid("0.1"), job, Token);
        File.Move(images.PathOf("photos/dark/21.bmp"), images.PathOf("photos/light/09.bmp"));
        var error = await Assert.ThrowsAsync<UsageException>(() => cluster.Tuner.RunAsync(Grid("0.1"), job, Token));
        Assert.StartsWith($"{job.Workload} has changed", error.Message);
    }

    [Fact]
    public async Task Data_that_changes_during_a_study_gives_no_value()
    {
        cluster.Refuses = _ =>
        {
            if (cluster.Submitted.Count == 1) WriteTable("data.csv", scale: 1000);
            return null;
        };
        List<Trial> changes = [];
        var error = await Assert.ThrowsAsync<UsageException>(
            () => cluster.Tuner.RunAsync(Grid("0.1,0.2") with { TrialChanged = changes.Add }, Job, Token));

        Assert.Contains(changes[^1].RunDirectory!, error.Message);
        Assert.Equal([0], changes.Where(static trial => trial.Value is not null).Select(static trial => trial.Number));
    }

    [Fact]
    public async Task A_busy_or_unreachable_cluster_is_waited_for_and_no_job_runs_twice()
    {
        (int submissions, int watches) = (0, 0);
        cluster.Refuses = _ => ++submissions % 4 == 0 ? null : new ClusterException("submit limit") { IsTemporary = true };
        cluster.Watched = () => { if (++watches % 3 != 0) throw new ClusterException("controller down") { IsTemporary = true }; };

        StudyResult result = await cluster.Tuner.RunAsync(Grid("0.1,0.2"), Job, Token);

        Assert.Equal((2, 2, 8, 6), (result.Rank().Count, cluster.Submitted.Count, submissions, watches));
    }

    [Theory]
    [InlineData(JobState.Unknown, null, null, null, 4)]
    [InlineData(JobState.Cancelled, null, null, null, 4)]
    [InlineData(JobState.Failed, 1, "Environment", "Unclear", 4)]
    [InlineData(JobState.Failed, 1, null, "Environment", 4)]
    [InlineData(JobState.Failed, 127, null, null, 4)]
    [InlineData(JobState.Failed, 75, null, null, 12)]
    [InlineData(JobState.Failed, 137, null, null, 2)]
    public async Task A_lost_job_is_resumed_and_uses_up_no_trial(JobState state, int? code, string? seen, string? printed, int times)
    {
        cluster.Ends = _ => cluster.Submitted.Count <= times ? End(state, code, seen, printed) : null;
        Trial trial = Assert.Single((await cluster.Tuner.RunAsync(Grid("0.1"), Job, Token)).Trials);

        Assert.Equal((TrialState.Completed, 9), (trial.State, trial.Steps));
        Assert.Equal([false, .. Enumerable.Repeat(true, times)], cluster.Submitted.Select(static job => job.Resume));
    }

    [Theory]
    [InlineData(1, null, "Job", 1)]
    [InlineData(1, "Limit", "Environment", 1)]
    [InlineData(137, null, "Limit", 1)]
    [InlineData(1, null, null, 3)]
    [InlineData(137, null, null, 3)]
    public async Task A_failure_of_the_trial_itself_is_recorded(int code, string? seen, string? printed, int jobs)
    {
        cluster.Ends = _ => End(JobState.Failed, code, seen, printed);
        StudyResult result = await cluster.Tuner.RunAsync(Grid("0.1"), Job, Token);
        Assert.Equal((TrialState.Failed, jobs), (result.Trials[0].State, cluster.Submitted.Count));
    }

    [Fact]
    public async Task An_environment_that_keeps_failing_stops_the_study_with_all_its_trials_left()
    {
        cluster.Ends = static _ => End(JobState.Failed, 1, seen: null, printed: "Environment");
        await Assert.ThrowsAsync<IOException>(() => cluster.Tuner.RunAsync(Grid("0.1,0.2"), Job, Token));

        cluster.Ends = static _ => null;
        StudyResult result = await cluster.Tuner.RunAsync(Grid("0.1,0.2") with { Resume = true }, Job, Token);
        Assert.Equal([TrialState.Completed, TrialState.Completed], result.Trials.Select(static trial => trial.State));
    }

    [Fact]
    public void Hosts_are_shared_evenly_and_a_trial_stays_with_its_checkpoint_unless_the_host_has_failed()
    {
        var pool = new HostPool(3);
        Assert.Equal([0, 1, 2], Enumerable.Range(0, 3).Select(trial => pool.Take(trial, stays: true)));
        pool.Release(1, hasFailed: false);
        Assert.Equal(1, pool.Take(3, stays: true));
        pool.Release(0, hasFailed: false);
        Assert.Equal(1, pool.Take(1, stays: true));
        pool.Release(2, hasFailed: true);
        Assert.Equal((0, 0), (pool.Take(2, stays: true), pool.Take(4, stays: false)));
    }

    [Theory]
    [InlineData("", "--trial-dir", "")]
    [InlineData(" --volume runs:/runs", "--trial-dir", " --trial-dir /runs2")]
    [InlineData(" --volume runs:/runs:ro", "--trial-dir", " --trial-dir /runs/a")]
    [InlineData(" --volume configmap/runs:/runs", "--trial-dir", " --trial-dir /runs/a")]
    [InlineData(" --volume runs:/runs", "--checkpoint-dir", " --trial-dir /runs/a --checkpoint-every 5 --checkpoint-dir /saved")]
    public async Task On_Kubernetes_a_study_needs_storage_that_outlives_its_pods(string volume, string option, string more)
    {
        // No cluster is configured, so a study that was accepted would fail with another message.
        string? before = Environment.GetEnvironmentVariable("KUBECONFIG");
        Environment.SetEnvironmentVariable("KUBECONFIG", PathOf("missing"));
        try
        {
            await InProcess.RefusesAsync($"…inside their pods…pass {option}…",
            [
                .. $"tune digits --space epochs=int(1,2){more}".Split(' '), "--run-dir", PathOf("study"),
                "--submit", $"kubernetes --image skein{volume}",
            ]);
        }
        finally
        {
            Environment.SetEnvironmentVariable("KUBECONFIG", before);
        }

        Assert.False(Directory.Exists(PathOf("study")));
    }

    [Theory]
    [InlineData("persistentVolumeClaim: {claimName: runs}", true)]
    [InlineData("nfs: {server: files, path: /runs}", true)]
    [InlineData("emptyDir: {}", false)]
    public void Volumes_of_a_pod_template_count_as_storage_if_they_outlive_the_pod(string source, bool lasts)
    {
        using var backend = new KubernetesBackend(new()
        {
            Image = "skein",
            PodTemplate = $$"""
                spec:
                  volumes: [{name: runs, {{source}} }]
                  containers: [{name: skein, volumeMounts: [{name: runs, mountPath: /runs/}]}]
                """,
        });
        Assert.Equal(lasts, ((IClusterBackend)backend).KeepsFiles("/runs/study"));
    }

    [Theory]
    [InlineData("loss", null)]
    [InlineData("r2", "trials")]
    [Trait("Platform", "x64")]
    public async Task A_study_stands_for_its_best_trial(string metric, string? trials)
    {
        JobTuner tuner = cluster.Tuner with { Metric = metric, TrialDirectory = trials is null ? null : PathOf(trials) };
        StudyResult result = await tuner.RunAsync(Grid("1e-9,0.3,1e-3"), Job, Token);
        string best = result.Trials.Single(static trial => trial["learning-rate"] == 0.3).RunDirectory!, data = PathOf("data.csv");

        await InProcess.RunAsync("export", PathOf("study"), "--output", PathOf("study.onnx"));
        Assert.Equal(await PredictAsync(best), await PredictAsync(PathOf("study")));
        Assert.Equal(await PredictAsync(best), await PredictAsync(PathOf("study.onnx")), static (a, b) => Math.Abs(a - b) < 1e-3);
        Assert.Equal(
            Assert.Single((await InProcess.RunAsync("evaluate", best, data, "--json")).Output),
            Assert.Single((await InProcess.RunAsync("evaluate", PathOf("study"), data, "--json")).Output));
        Assert.Equal(Path.Combine(best, "model"), ModelFolder.Find(PathOf("study")));

        Directory.Delete(best, recursive: true);
        await InProcess.RefusesAsync($"…{best} is not on this machine…", "predict", PathOf("study"), data, "--output", PathOf("x.csv"));

        async Task<double[]> PredictAsync(string model)
        {
            Assert.Equal(0, (await InProcess.RunAsync("predict", model, data, "--output", PathOf("scores.csv"))).ExitCode);
            return [.. File.ReadLines(PathOf("scores.csv")).Skip(1).Select(double.Parse)];
        }
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task A_study_of_release_a0b70537_stands_for_its_best_trial_once_one_has_completed()
    {
        using var released = new ReleaseScenario("a0b70537/study");
        string study = released.PathOf("study"), journal = Path.Combine(study, "study.jsonl");
        int best = released.Commands[0].Output.GetProperty("best").GetProperty("number").GetInt32();
        Assert.Equal(Path.Combine(study, $"trial-{best}", "model"), ModelFolder.Find(study));

        await File.WriteAllLinesAsync(journal, (await File.ReadAllLinesAsync(journal, Token))[..3], Token);
        await InProcess.RefusesAsync("…no completed trial…", "export", study, "--output", PathOf("model.onnx"));
    }

    /// <summary>Returns the end of a job, given the causes that its cluster has seen and that it has printed.</summary>
    private static (JobStatus, string?) End(JobState state, int? code, string? seen, string? printed)
    {
        var status = new JobStatus(state) { ExitCode = code, Cause = seen is null ? null : Enum.Parse<FailureCause>(seen) };
        if (printed is null) return (status, null);
        const string Misleading = "the column 'training diverged' has the value 'No space left on device'";
        var line = new OutputLine(LineKind.Warning, Misleading) { Prefix = Messages.Prefix, Cause = Enum.Parse<FailureCause>(printed) };
        return (status, line.Format(isTagged: true));
    }

    private Study Grid(string rates) =>
        new(SearchSpace.Parse($"learning-rate=choice({rates})")) { Sampler = Sampler.Grid, Directory = PathOf("study") };

    private void WriteTable(string name, int scale)
    {
        Directory.CreateDirectory(Path.GetDirectoryName(PathOf(name))!);
        // An input that rises from 0 would pass for a time, and change the split.
        IEnumerable<string> rows = Enumerable.Range(0, 100).Select(row => $"{row + 50}.5,{scale * ((2 * row) + (row % 3))}.5");
        File.WriteAllLines(PathOf(name), ["x,y", .. rows]);
    }

    private string PathOf(string name) => Path.GetFullPath(Path.Combine(folder, name));
}
